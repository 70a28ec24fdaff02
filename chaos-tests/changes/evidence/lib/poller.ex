defmodule Shop.Poller do
  @moduledoc "Sets a recurring timer."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(_), do: {:ok, Process.send_after(self(), :start, 0)}
  def handle_info(:start, _), do: {:noreply, schedule()}
  def handle_info(:poll, _), do: {:noreply, schedule()}
  def handle_info(_other, timer), do: {:noreply, timer}
  def handle_call(:probe, _from, timer), do: {:reply, is_integer(Process.read_timer(timer)), timer}
  defp schedule, do: Process.send_after(self(), :poll, 600_000)
end
