defmodule Shop.Import do
  @moduledoc "Starts after the boot, and defers its start to a message."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__)
  def init(_), do: {:ok, send(self(), :open)}
  def handle_info(:open, _), do: {:noreply, "csv"}
  def handle_info(:close, _), do: {:noreply, "closed"}
  def handle_call(:probe, _from, format), do: {:reply, format, format}
end
