defmodule MiniWeb.Reporter do
  @moduledoc "Asks a callback module for its metrics once, at the start."
  use GenServer

  def start_link(module), do: GenServer.start_link(__MODULE__, module, name: __MODULE__)
  def names, do: GenServer.call(__MODULE__, :names)

  @impl true
  def init(module), do: {:ok, module.metrics()}

  @impl true
  def handle_call(:names, _from, names), do: {:reply, names, names}
end
