defmodule Shop.PagerLive do
  import MiniWeb.Socket, only: [assign: 3]

  def __live__, do: %{kind: :view}

  def mount(_params, _session, socket), do: {:ok, assign(socket, :page, 1)}

  def handle_event("up", _params, socket), do: {:noreply, assign(socket, :page, socket.assigns.page + 1)}
  def handle_event("down", _params, socket), do: {:noreply, assign(socket, :page, socket.assigns.page - 1)}

  def render(assigns), do: "<p>Page #{assigns.page}</p>"
end
