defmodule Shop.Stock do
  @moduledoc "No release changes this module. It crashes on what a changed caller sends it."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, %{}, name: __MODULE__)
  def reserve(count), do: GenServer.cast(__MODULE__, {:reserve, count})
  def price(cents), do: cents

  @impl true
  def init(state), do: {:ok, state}

  @impl true
  def handle_call(:available, _from, state), do: {:reply, true, state}
  def handle_call(_unknown, _from, state), do: {:noreply, state}

  @impl true
  def handle_cast({:reserve, count}, state), do: {:noreply, Map.put(state, :reserved, count + 1)}
end
