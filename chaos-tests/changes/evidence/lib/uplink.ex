defmodule Shop.Uplink do
  @moduledoc "Connects at its second attempt. Only the change that needs it starts it."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: with(nil <- GenServer.call(__MODULE__, :probe), do: Process.sleep(100) && probe())
  def init(_), do: {:ok, send(self(), {:dial, 1}) && nil}
  def handle_info({:dial, 1}, _), do: {:noreply, Process.send_after(self(), {:dial, 2}, 1000) && nil}
  def handle_info({:dial, _}, _), do: {:noreply, channels()}
  def handle_call(:probe, _from, channels), do: {:reply, channels, channels}
  defp channels, do: ["prices"]
end
