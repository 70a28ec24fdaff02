defmodule Shop.Stock do
  @moduledoc "Has a table of its own, with plain keys."
  def load, do: Agent.start(__MODULE__, :open, []) && put("tea", 12)
  def open, do: :ets.new(:stock, [:named_table, :public])
  def put(sku, count), do: :ets.insert(:stock, {key(sku), count})
  def get(sku), do: for({_, count} <- :ets.lookup(:stock, key(sku)), do: count)
  def probe, do: get("tea")
  defp key(sku), do: sku
end
