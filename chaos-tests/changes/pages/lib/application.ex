defmodule Shop.Application do
  use Application

  @impl true
  def start(_type, _args), do: Supervisor.start_link([Shop.Browser, Shop.HTTP], strategy: :one_for_one)
end
