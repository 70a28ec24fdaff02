defmodule Shop.Router do
  @default %{name: :default, extra: %{}, vsn: System.os_time()}
  @staff %{name: :staff, extra: %{on_mount: []}, vsn: System.os_time()}

  def __routes__, do: []

  def match("/refunds"), do: {Shop.RefundsLive, nil, [], @staff}
  def match("/counter"), do: {Shop.CounterLive, nil, [], @default}
  def match("/payouts"), do: {Shop.PayoutsLive, nil, [], @default}
  def match("/reports"), do: {Shop.ReportsLive, nil, [], @default}
  def match("/audit"), do: {Shop.AuditLive, nil, [], @default}
  def match("/orders"), do: {Shop.OrdersLive, nil, [], @default}
  def match("/edit"), do: {Shop.EditLive, nil, [], @default}
  def match("/item"), do: {Shop.ItemLive, nil, [], @default}
end

defmodule Shop.StaffOnly do
  def on_mount(:default, _, user, _), do: if(user == "staff", do: :cont, else: :halt)
end

defmodule Shop.SignedIn do
  def on_mount(:default, _, user, _), do: if(MiniLive.Guard.permit?(Shop.AuditPolicy, user), do: :cont, else: :halt)
end

defmodule Shop.AuditPolicy do
  def authorize(user), do: if(user != nil, do: :ok, else: :error)
end

defmodule Shop.Menu do
  @moduledoc "Calls directly what others call through a variable."
  def show(user), do: {Shop.AuditPolicy.authorize(user), Shop.Decode.step(7)}
end

defmodule Shop.ReportPolicy do
  def allows?(user), do: user != "banned"
end

defmodule Shop.ReportPlug do
  def init(options), do: options
  def call(user, _options), do: Shop.ReportPolicy.allows?(user)
end

defmodule Shop.Item do
  defstruct [:name]
end

defmodule Shop.CounterLive do
  def __live__, do: %{kind: :view, name: :counter, hooks: []}
  def mount(_, _, assigns), do: {:ok, assigns}
  def handle_event("click", _, assigns), do: %{assigns | clicks: assigns.clicks + 1}
  def render(assigns), do: "#{assigns.clicks} clicks"
end

defmodule Shop.RefundsLive do
  def __live__, do: %{kind: :view, name: :refunds, hooks: []}
  def mount(_, _, assigns), do: {:ok, assigns}
  def render(_), do: "refunds"
end

defmodule Shop.PayoutsLive do
  def __live__, do: %{kind: :view, name: :payouts, hooks: []}
  def mount(_, _, assigns), do: {:ok, assigns}
  def render(_), do: "payouts"
end

defmodule Shop.AuditLive do
  def __live__, do: %{kind: :view, name: :audit, hooks: [Shop.SignedIn]}
  def mount(_, _, assigns), do: {:ok, assigns}
  def render(_), do: "audit"
end

defmodule Shop.ReportsLive do
  def __live__, do: %{kind: :view, name: :reports, hooks: []}
  def mount(_, user, assigns), do: if(Shop.ReportPolicy.allows?(user), do: {:ok, assigns}, else: :redirect)
  def render(_), do: "reports"
end

defmodule Shop.OrdersLive do
  def __live__, do: %{kind: :view, name: :orders, hooks: []}
  def mount(_, _, assigns), do: {:ok, load(assigns)}
  def handle_event("click", _, assigns), do: load(assigns)
  def render(assigns), do: "#{assigns.orders} orders"
  defp load(assigns), do: Enum.into([orders: 3], assigns)
end

defmodule Shop.EditLive do
  def __live__, do: %{kind: :view, name: :edit, hooks: []}
  def mount(_, _, assigns), do: {:ok, Map.put(assigns, :components, [Shop.PriceForm])}
  def render(_), do: "edit"
end

defmodule Shop.ItemLive do
  def __live__, do: %{kind: :view, name: :item, hooks: []}
  def mount(_, _, assigns), do: {:ok, assigns}
  def handle_event("click", _, assigns), do: Map.put(assigns, :item, struct!(Shop.Item, name: "Mug"))
  def render(assigns), do: assigns |> Map.get(:item, %{}) |> Map.keys() |> Enum.sort()
end

defmodule Shop.PriceForm do
  def __live__, do: %{kind: :component}
  def update(_, assigns), do: Enum.into([net: 5], assigns)
  def render(assigns), do: "#{assigns.net} net"
end

defmodule Shop.RoomChannel do
  def __intercepts__, do: []
  def join(topic, _, assigns), do: {:ok, Enum.into([room: topic], assigns)}
  def handle_in("say", _, assigns), do: assigns.room
end

defmodule Shop.Socket do
  def __channel__(_topic), do: Shop.RoomChannel
  def connect(user, _, _), do: if(user != "", do: :ok, else: :error)
end
