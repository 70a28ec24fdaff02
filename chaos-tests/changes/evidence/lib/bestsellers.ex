defmodule Shop.Bestsellers do
  @moduledoc "Shop.Warmer calls one function by name, and one through a variable."
  def first, do: "tea"
  def second, do: "jam"
end
