defmodule Shop.Cart do
  @moduledoc "A server with a struct as its state."
  use GenServer
  require Logger

  defstruct items: [], coupon: :none

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  def add(item), do: GenServer.call(__MODULE__, {:add, item})
  def remove(item), do: GenServer.call(__MODULE__, {:remove, item})
  def summary, do: GenServer.call(__MODULE__, :summary)

  @impl true
  def init([]) do
    Logger.info("cart starts", source: __ENV__.file)
    {:ok, %__MODULE__{}}
  end

  @impl true
  def handle_call({:add, item}, _from, cart), do: {:reply, :ok, %{cart | items: [item | cart.items]}}
  def handle_call({:remove, item}, _from, cart), do: {:reply, :ok, %{cart | items: cart.items -- [item]}}
  def handle_call(:summary, _from, cart), do: {:reply, {cart.items, Enum.sort(Map.keys(cart))}, cart}
end
