defmodule Shop.Invoice do
  @moduledoc "A struct that only a private table holds."
  defstruct cents: 500
  def load, do: GenServer.cast(Shop.Archive, {:put, %__MODULE__{}})
  def probe, do: Enum.map(GenServer.call(Shop.Archive, :all), &map_size/1)
end
