defmodule Shop.Stats do
  @moduledoc "A server with a plain map as its state. A handler builds that map too, so it is not code that only runs at start."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  def hit(count), do: GenServer.call(__MODULE__, {:hit, count})
  def report, do: GenServer.call(__MODULE__, :report)

  @impl true
  def init([]), do: {:ok, empty()}

  @impl true
  def handle_call({:hit, count}, _from, stats), do: {:reply, :ok, %{stats | hits: stats.hits + count}}
  def handle_call(:report, _from, stats), do: {:reply, "#{stats.hits} hits", stats}
  def handle_call(:reset, _from, _stats), do: {:reply, :ok, empty()}

  defp empty, do: %{hits: 0}
end
