defmodule Shop.Pricing do
  @moduledoc "Holds a function by name."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: GenServer.call(__MODULE__, {:rule, &Shop.Discounts.spring/1})
  def init(_), do: {:ok, &Function.identity/1}
  def handle_call({:rule, rule}, _from, _), do: {:reply, :ok, rule}
  def handle_call(:probe, _from, rule), do: {:reply, rule.(100), rule}
end
