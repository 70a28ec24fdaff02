defmodule Shop.Schema do
  @moduledoc "Shop.Compiler calls this once, through a variable."
  def fields, do: [:sku]
end
