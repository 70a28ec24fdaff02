defmodule Shop.Scores do
  @moduledoc "Holds a map with computed keys."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: GenServer.call(__MODULE__, {:put, "ann", 7})
  def init(_), do: {:ok, %{}}
  def handle_call({:put, name, points}, _from, all), do: {:reply, :ok, Map.put(all, name, points)}
  def handle_call(:probe, _from, all), do: {:reply, Enum.sum(Map.values(all)), all}
end
