defmodule Shop.Application do
  use Application

  @impl true
  def start(_type, _args) do
    Supervisor.start_link([Shop.Startup, Shop.Scale, Shop.Feed] ++ Oban.children() ++ [Shop.HTTP], strategy: :one_for_one)
  end
end
