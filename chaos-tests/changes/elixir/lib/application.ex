defmodule Shop.Application do
  use Application
  require Logger

  @impl true
  def start(_type, _args) do
    # Logger only embeds a relative path. Macros such as those of Ecto embed the build directory, as this line does.
    Logger.info("shop starts", source: __ENV__.file)
    Shop.Settings.install()
    Application.put_env(:shop, :opened_by, :start)

    children = [
      Shop.Cart,
      Shop.Stats,
      Shop.Wishlist,
      Shop.Catalog,
      Shop.Checkout,
      Shop.Mailer,
      Shop.Watch,
      Shop.Countries,
      Shop.Queue,
      Shop.Greeter,
      {Shop.Desk, {:front_desk, 2}},
      Shop.Office,
      Shop.Warmer,
      Shop.Shelf,
      %{id: :cache, start: {Shop.Cache, :start_cache, []}},
      {DynamicSupervisor, name: Shop.Workers, strategy: :one_for_one},
      {MiniWeb.Reporter, Shop.Metrics},
      Shop.Endpoint,
      Shop.Browser
    ]

    # The server is last, so that /health only answers once all else runs.
    children = children ++ Shop.Tree.children() ++ [Shop.HTTP]
    Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 100, name: Shop.Supervisor)
  end

  @impl true
  def config_change(changed, _new, removed), do: Shop.Endpoint.config_change(changed, removed)
end
