defmodule Shop.Meters do
  @moduledoc "Sizes an array by a list that requests use too."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: for({name, index} <- Enum.with_index(names(), 1), do: {name, :atomics.get(:persistent_term.get(:meters), index)})
  def init(_), do: {:ok, :persistent_term.put(:meters, :atomics.new(length(names()), []))}
  defp names, do: [:sales, :returns]
end
