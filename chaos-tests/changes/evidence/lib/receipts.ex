defmodule Shop.Receipts do
  @moduledoc "Shop.Hooks holds one of its functions, without an arity."
  def print(order), do: "receipt #{order}"
  def reprint(order), do: "copy #{order}"
end
