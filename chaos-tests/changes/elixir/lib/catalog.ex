defmodule Shop.Catalog do
  @moduledoc "Structs in a table."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)
  def put(product), do: :ets.insert(__MODULE__, {product.name, product})
  def all, do: for({_name, product} <- :ets.tab2list(__MODULE__), do: product)

  @impl true
  def init([]) do
    table = :ets.new(__MODULE__, [:named_table, :public, :ordered_set])
    # A row from the start, so that a VM without /load holds the struct too.
    put(Shop.Product.new("bag", 1))
    {:ok, table}
  end
end
