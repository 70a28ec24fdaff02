defmodule Shop.Desk do
  @moduledoc "A child that shows the argument it was started with."
  use GenServer

  def child_spec({name, seats}), do: %{id: name, start: {__MODULE__, :start_link, [name, seats]}}
  def start_link(name, seats), do: GenServer.start_link(__MODULE__, seats, name: name)
  def seats(name), do: GenServer.call(name, :seats)

  @impl true
  def init(seats), do: {:ok, seats}

  @impl true
  def handle_call(:seats, _from, seats), do: {:reply, seats, seats}
end
