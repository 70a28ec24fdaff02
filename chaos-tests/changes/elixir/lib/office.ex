defmodule Shop.Office do
  use Supervisor

  def start_link(_), do: Supervisor.start_link(__MODULE__, [], name: __MODULE__)

  @impl true
  def init([]), do: Supervisor.init([{Shop.Desk, {:billing_desk, 1}}], strategy: :one_for_one)
end
