defmodule Shop.Checkout do
  @moduledoc "Holds a fun of another module in its state."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  def run(amount), do: GenServer.call(__MODULE__, {:run, amount})

  @impl true
  def init([]), do: {:ok, %{discount: Shop.Rules.discount()}}

  @impl true
  def handle_call({:run, amount}, _from, state), do: {:reply, state.discount.(amount), state}
end
