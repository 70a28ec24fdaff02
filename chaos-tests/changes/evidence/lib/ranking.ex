defmodule Shop.Ranking do
  @moduledoc "Computes its state at the first call."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__) && GenServer.call(__MODULE__, :probe)
  def init(_), do: {:ok, nil}
  def handle_call(:probe, _from, nil), do: {:reply, weights(), weights()}
  def handle_call(:probe, _from, weights), do: {:reply, weights, weights}
  defp weights, do: [3, 2, 1]
end
