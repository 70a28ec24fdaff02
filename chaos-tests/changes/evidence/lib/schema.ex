defmodule Shop.Schema do
  @moduledoc "Shop.Compiler calls this once, through a variable."
  def fields, do: [:sku]
  def title, do: "Products"
end
