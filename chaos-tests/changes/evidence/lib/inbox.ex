defmodule Shop.Inbox do
  @moduledoc "Starts after the boot, and subscribes to a topic."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__)
  def init(_), do: Registry.register(Shop.Topics, topic(), nil)
  def handle_call(:probe, _from, state), do: {:reply, length(Registry.lookup(Shop.Topics, topic())), state}
  defp topic, do: "mail"
end
