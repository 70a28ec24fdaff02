defmodule Shop.Application do
  use Application

  @impl true
  def start(_type, _args) do
    {:ok, address} = :inet.parse_address(String.to_charlist(System.get_env("ADDRESS", "127.0.0.1")))
    own = {Bandit, {Shop.Router, String.to_integer(System.fetch_env!("PORT")), ip: address, reuseaddr: true}}
    clients = for fd <- List.wrap(System.get_env("RELUPD_SOCKET")), do: {Bandit, {Shop.Router, 0, fd: String.to_integer(fd)}}
    sessions = {DynamicSupervisor, name: Shop.Sessions}
    children = [:telemetry, Shop.Stock, sessions, own | clients]
    Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 100_000, name: Shop.Supervisor)
  end
end
