defmodule Shop.CartLive do
  import Phoenix.Component

  def __live__, do: %{kind: :view, layout: {Shop.Layouts, "app"}}
  def mount(_, _, socket), do: {:ok, assign(socket, net: 1000, items: 3, shipping: 490, name: "Ann")}

  def render(assigns) do
    ~H"""
    Total {component(&Shop.Parts.price/1, cents: Shop.Money.gross(@net))} less {Shop.Money.discount(@net, @items)}
    {component(&Shop.Parts.shipping/1, cents: @shipping)} {live_component(Shop.Badge, name: @name)}
    """
  end
end

defmodule Shop.OrdersLive do
  import Phoenix.Component

  def __live__, do: %{kind: :view, layout: {Shop.Layouts, "app"}}
  def mount(_, _, socket), do: {:ok, assign(socket, orders: ["o1", "o2"]), temporary_assigns: [orders: []]}
  def render(assigns), do: ~H"<h1>Orders</h1> {Enum.intersperse(@orders, 0)}"
end

defmodule Shop.PostsLive do
  import Phoenix.Component

  def __live__, do: %{kind: :view, layout: false}
  def mount(_, _, socket), do: {:ok, Phoenix.LiveView.stream(socket, :posts, ["p1", "p2"])}
  def render(assigns), do: ~H"<ul id=posts>{for post <- @posts, do: component(&Shop.Parts.row/1, text: post)}</ul>"
end

defmodule Shop.StockLive do
  import Phoenix.Component

  def __live__, do: %{kind: :view, layout: false}
  def mount(_, _, socket), do: {:ok, assign(socket, name: "Tea", count: 4)}
  def render(assigns), do: ~H"Stock: {component(&Shop.Parts.level/1, name: @name, count: @count)}"
end

defmodule Shop.VersionLive do
  import Phoenix.Component

  def __live__, do: %{kind: :view, layout: false}
  def mount(_, _, socket), do: {:ok, assign(socket, is_stale: Phoenix.LiveView.static_changed?(socket))}
  def render(assigns), do: ~H"Please reload: {@is_stale}"
end

defmodule Shop.CounterLive do
  @moduledoc "Its count shows that a view which a change cannot affect stays open."
  import Phoenix.Component

  def __live__, do: %{kind: :view, layout: false}
  def mount(_, _, socket), do: {:ok, assign(socket, clicks: 0)}
  def handle_event("click", _, socket), do: assign(socket, clicks: socket.clicks + 1)
  def handle_event(_event, _, socket), do: socket
  def render(assigns), do: ~H"{@clicks} clicks"
end
