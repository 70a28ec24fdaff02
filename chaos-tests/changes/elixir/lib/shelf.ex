defmodule Shop.Shelf do
  @moduledoc "Keeps plain tuples in its state and in a table, and the path of a directory in priv."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  defdelegate put(id, count), to: Shop.Shelf.Rows
  defdelegate get(id), to: Shop.Shelf.Rows

  @impl true
  def init([]) do
    :ets.new(:shelf, [:named_table, :public])
    Process.put(:legal, Path.join(:code.priv_dir(:shop), "legal"))
    {:ok, Shop.Shelf.Empty.state()}
  end

  @impl true
  def handle_call(:reset, _from, _state), do: {:reply, :ok, Shop.Shelf.Empty.state()}
  def handle_call(:size, _from, state), do: {:reply, size(state), state}
  def handle_call(:terms, _from, state), do: {:reply, File.read!(Path.join(Process.get(:legal), "terms.txt")), state}

  defp size({_items, size}), do: size
end

defmodule Shop.Shelf.Empty do
  def state, do: {[], 0}
end

defmodule Shop.Shelf.Rows do
  def put(id, count), do: :ets.insert(:shelf, {id, count})
  def get(id), do: for({_, count} <- :ets.lookup(:shelf, id), do: count)
end
