defmodule Shop.Notifier do
  @moduledoc "A server without a process, with a client function that gen_event also has."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def init(_), do: {:ok, "unused"}
  def handle_event(name, data), do: GenServer.cast(__MODULE__, {name, data})
end
