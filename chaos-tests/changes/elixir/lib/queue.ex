defmodule Shop.Queue do
  @moduledoc "Reads and checks its configuration once, at the start."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  def limits, do: GenServer.call(__MODULE__, :limits)

  @impl true
  def init([]) do
    limit = Application.fetch_env!(:shop, :queue_limit)
    if limit < 1, do: raise(ArgumentError, "queue_limit must be positive")
    {:ok, {limit, Application.fetch_env!(:shop, :pool_size)}}
  end

  @impl true
  def handle_call(:limits, _from, limits), do: {:reply, limits, limits}
end
