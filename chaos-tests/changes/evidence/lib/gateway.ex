defmodule Shop.Gateway do
  @moduledoc "Connects at its second attempt, which a helper schedules. Only the change that needs it starts it."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: with(nil <- GenServer.call(__MODULE__, :probe), do: Process.sleep(100) && probe())
  def init(_), do: {:ok, send(self(), :dial) && 0}
  def handle_info(:dial, attempts), do: {:noreply, dial(attempts)}
  def handle_call(:probe, _from, state), do: {:reply, if(is_list(state), do: state), state}
  defp dial(0), do: Process.send_after(self(), :dial, 1500) && 1
  defp dial(_), do: currencies()
  defp currencies, do: ["EUR"]
end
