defmodule Shop.Application do
  use Application

  @impl true
  def start(_type, _args) do
    for table <- [:cache, :hits, :labels, :passes, :places, :results, :seats], do: :ets.new(table, [:named_table, :public])
    shared = [{Registry, keys: :duplicate, name: Shop.Topics}, {DynamicSupervisor, name: Shop.Workers}]
    servers = [Shop.Blocklist, Shop.Client, Shop.Digest, Shop.Lines, Shop.Poller, Shop.Rates, Shop.Fares]
    Supervisor.start_link(shared ++ servers ++ [Shop.HTTP], strategy: :one_for_one, max_restarts: 100)
  end
end
