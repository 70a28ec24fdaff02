defmodule Shop.Team do
  @moduledoc "A struct in a table."
  defstruct people: []
  def load, do: :ets.insert(:shop_rows, {:team, %__MODULE__{}})
  def probe, do: length(:ets.lookup_element(:shop_rows, :team, 2).people)
end
