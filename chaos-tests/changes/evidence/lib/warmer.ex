defmodule Shop.Warmer do
  @moduledoc "Computes for longer than the boot is recorded. Only the changes that need it start it."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(source), do: {:ok, send(self(), {:warm, source})}

  def handle_info({:warm, source}, _) do
    Shop.Busy.until(System.monotonic_time(:millisecond) + 3000)
    {:noreply, {Shop.Bestsellers.first(), source.second()}}
  end

  def handle_call(:probe, _from, products), do: {:reply, products, products}
end
