defmodule Shop.Application do
  use Application

  @impl true
  def start(_type, _args) do
    MiniLive.Tracing.setup(:shop)
    speakers = for number <- 1..20, do: Supervisor.child_spec({Shop.Speaker, number}, id: number)
    Supervisor.start_link([Shop.Room, Shop.Browser] ++ speakers ++ [Shop.HTTP], strategy: :one_for_one)
  end
end
