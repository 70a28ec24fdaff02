defmodule Shop.Application do
  @moduledoc "Starts one small feature for each kind of change."
  use Application

  def start(_type, _args) do
    :ets.new(:shop_rows, [:named_table, :public])
    Shop.Exporters.discover()
    Shop.Formatter.install()
    Shop.Migrations.run()
    Shop.Carriers.collect()
    Shop.Locales.list()
    if System.get_env("SHOP_SANDBOX"), do: Shop.Sandbox.prepare()

    children = [
      {Registry, keys: :duplicate, name: Shop.Topics},
      {Registry, keys: :unique, name: Shop.Names},
      %{id: :pg, start: {:pg, :start_link, []}},
      {DynamicSupervisor, name: Shop.Later},
      {Shop.Compiler, Shop.Schema},
      Application.fetch_env!(:shop, :login),
      Shop.Routes,
      Shop.Feeds,
      Shop.Retries,
      Shop.Sweeper,
      Shop.Zones,
      Shop.Manual,
      Shop.Basket,
      Shop.Wizard,
      Shop.Scores,
      Shop.Poller,
      Shop.Pricing,
      Shop.Meters,
      Shop.Journal,
      %{id: :till_server, start: {:till_server, :start_link, []}},
      Shop.HTTP
    ]

    optional = if Toolkit.enabled?(:loyalty), do: [Shop.Loyalty], else: []
    Supervisor.start_link(children ++ optional, strategy: :one_for_one, max_restarts: 100)
  end
end
