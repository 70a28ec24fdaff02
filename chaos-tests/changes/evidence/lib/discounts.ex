defmodule Shop.Discounts do
  @moduledoc "A server holds this by name."
  def spring(cents), do: cents - 10
end
