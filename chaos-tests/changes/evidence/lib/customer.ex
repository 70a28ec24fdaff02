defmodule Shop.Customer do
  @moduledoc "A struct in a table, of which only one field is read."
  defstruct [:name]
  def load, do: :ets.insert(:shop_rows, {:customer, %__MODULE__{name: "Ann"}})
  def probe, do: :ets.lookup_element(:shop_rows, :customer, 2).name
end
