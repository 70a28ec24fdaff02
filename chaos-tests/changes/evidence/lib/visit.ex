defmodule Shop.Visit do
  @moduledoc "Keeps a number under a key that only Map.update/4 names."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__) && GenServer.call(__MODULE__, :view)
  def init(_), do: {:ok, %{}}
  def handle_call(:view, _from, visit), do: {:reply, :ok, Map.update(visit, :views, 1, &(&1 + 1))}
  def handle_call(:probe, _from, visit), do: {:reply, Map.values(visit), visit}
end
