defmodule Shop.Greeter do
  @moduledoc "/work leaves this server alone, so it can be restarted without a failed request."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  def greet(visitors), do: GenServer.call(__MODULE__, {:greet, visitors})

  @impl true
  def init([]), do: {:ok, {"Hello", 0}}

  @impl true
  def handle_call({:greet, visitors}, _from, {greeting, count}) do
    state = {greeting, count + visitors}
    {:reply, state, state}
  end
end
