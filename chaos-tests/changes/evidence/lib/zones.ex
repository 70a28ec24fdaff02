defmodule Shop.Zones do
  @moduledoc "Reads a file with a computed name when it starts."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(_), do: {:ok, Shop.Files.read("zones")}
  def handle_call(:probe, _from, zones), do: {:reply, zones, zones}
end
