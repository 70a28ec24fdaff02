defmodule Hello.Application do
  use Application

  @impl true
  def start(_type, _args) do
    routes = :cowboy_router.compile([{:_, [{:_, Hello.Router, []}]}])
    port = Application.fetch_env!(:hello, :port)
    {:ok, _listener} = :cowboy.start_clear(:web, [port: port], %{env: %{dispatch: routes}})
    Supervisor.start_link([], strategy: :one_for_one)
  end
end
