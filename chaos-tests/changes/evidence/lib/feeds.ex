defmodule Shop.Feeds do
  @moduledoc "Defers its start to a message."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(_), do: {:ok, send(self(), :connect)}
  def handle_info(:connect, _), do: {:noreply, ["orders"]}
  def handle_call(:probe, _from, feeds), do: {:reply, feeds, feeds}
end
