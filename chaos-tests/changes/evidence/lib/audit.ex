defmodule Shop.Audit do
  @moduledoc "Shop.Hooks holds its name."
  def note(order), do: "noted #{order}"
end
