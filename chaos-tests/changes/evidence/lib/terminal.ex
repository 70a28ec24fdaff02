defmodule Shop.Terminal do
  @moduledoc "Starts after the boot, under a name in a registry."
  use GenServer

  def start_link(number), do: GenServer.start_link(__MODULE__, number, name: via(number))
  def load, do: DynamicSupervisor.start_child(Shop.Later, {__MODULE__, 1})
  def probe, do: is_pid(GenServer.whereis(via(1)))
  def init(number), do: {:ok, number}
  defp via(number), do: {:via, Registry, {Shop.Names, "terminal-#{number}"}}
end
