defmodule MiniWeb.Socket do
  defstruct [:view, assigns: %{}]

  def assign(socket, key, value), do: %{socket | assigns: Map.put(socket.assigns, key, value)}
end

defmodule MiniWeb.Channel do
  @moduledoc "Stands in for Phoenix.LiveView.Channel: the process that hosts one open view."
  use GenServer, restart: :temporary

  def start_link(view), do: GenServer.start_link(__MODULE__, view)

  @impl true
  def init(view) do
    Process.put(:"$initial_call", {view, :mount, 3})
    %{kind: :view} = view.__live__()
    {:ok, socket} = view.mount(%{}, %{}, %MiniWeb.Socket{view: view})
    {:ok, %{socket: socket}, :hibernate}
  end

  @impl true
  def handle_call({:event, event}, _from, %{socket: socket} = state) do
    {:noreply, socket} = socket.view.handle_event(event, %{}, socket)
    {:reply, socket.view.render(socket.assigns), %{state | socket: socket}, :hibernate}
  end

  def handle_call(:render, _from, %{socket: socket} = state) do
    # One view stays awake, because it then looks different to an observer.
    idle = if socket.view == Shop.CounterLive, do: :infinity, else: :hibernate
    {:reply, socket.view.render(socket.assigns), state, idle}
  end
end
