defmodule Shop.Database do
  @moduledoc "Waits more frames deep than the VM reports by default."
  def price, do: query(6)

  defp query(0) do
    Process.sleep(150)
    100
  end

  defp query(depth), do: abs(checkout(depth - 1))
  defp checkout(depth), do: abs(query(depth))
end

defmodule Shop.Fees do
  def for_rates(net), do: net + 19
  def for_fares(net), do: net + 7
end

defmodule Shop.Rates do
  @moduledoc "Leaves its first query to a task."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)

  def get do
    with %Task{} <- GenServer.call(__MODULE__, :get) do
      Process.sleep(10)
      get()
    end
  end

  def init(_), do: {:ok, Task.async(&Shop.Database.price/0)}
  def handle_call(:get, _from, rate), do: {:reply, rate, rate}
  def handle_info({ref, net}, _task) when is_reference(ref), do: {:noreply, Shop.Fees.for_rates(net)}
  def handle_info(_down, rate), do: {:noreply, rate}
end

defmodule Shop.Fares do
  @moduledoc "Queries at its start, and then daily."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def get, do: GenServer.call(__MODULE__, :get)
  def init(_), do: {:ok, send(self(), :refresh)}
  def handle_call(:get, _from, fare), do: {:reply, fare, fare}

  def handle_info(:refresh, _fare) do
    Process.send_after(self(), :refresh, :timer.hours(24))
    {:noreply, Shop.Fees.for_fares(Shop.Database.price())}
  end
end
