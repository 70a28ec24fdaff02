defmodule Shop.CounterLive do
  import MiniWeb.Socket, only: [assign: 3]

  def __live__, do: %{kind: :view}

  def mount(_params, _session, socket), do: {:ok, assign(socket, :count, 0)}

  def handle_event("up", _params, socket), do: {:noreply, assign(socket, :count, socket.assigns.count + 1)}
  def handle_event("down", _params, socket), do: {:noreply, assign(socket, :count, socket.assigns.count - 1)}

  def render(assigns), do: "<p>Count: #{assigns.count}</p>"
end
