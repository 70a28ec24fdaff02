defmodule Shop.Session do
  @moduledoc "A busy process that keeps a price. The broken release cannot use a price from before a hot upgrade."
  use GenServer, restart: :temporary

  def open(kind, count) do
    for _ <- 1..count, do: {:ok, _} = DynamicSupervisor.start_child(Shop.Sessions, {__MODULE__, {kind, Shop.Checkout.unit()}})
    "opened"
  end

  def start_link(state), do: GenServer.start_link(__MODULE__, state)

  @impl true
  def init(state), do: {:ok, tick(state)}

  # The first crashes in changed code, and the second here.
  @impl true
  def handle_info(:tick, {kind, price} = state) do
    case kind do
      "format" -> Shop.Checkout.format(price)
      "compare" -> ^price = Shop.Checkout.unit()
    end

    {:noreply, tick(state)}
  end

  defp tick(state) do
    Process.send_after(self(), :tick, 100)
    state
  end
end
