defmodule Shop.Backlog do
  @moduledoc "Holds a list in a state that a call has built."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__) && GenServer.call(__MODULE__, {:fill, [1, 2]})
  def init(_), do: {:ok, nil}
  def handle_call({:fill, orders}, _from, _), do: {:reply, :ok, %{orders: Enum.sort(orders)}}
  def handle_call(:probe, _from, state), do: {:reply, length(state.orders), state}
end
