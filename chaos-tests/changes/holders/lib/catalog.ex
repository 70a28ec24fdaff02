defmodule Shop.Catalog do
  def all do
    [
      %{name: "green tea", cents: 450, grams: 100, rating: 4, stock: 12},
      %{name: "cast iron kettle", cents: 3900, grams: 1800, rating: 5, stock: 2},
      %{name: "mug", cents: 825, grams: 350, rating: 3, stock: 0},
      %{name: "tea strainer", cents: 310, grams: 40, rating: 2, stock: 30}
    ]
  end

  def page(number), do: slice(number, Shop.Settings.get(:page_size))
  def search(word), do: Enum.filter(all(), fn %{name: name} -> String.contains?(name, word) end)
  def best, do: all() |> Enum.sort_by(& &1.rating, :desc) |> Enum.take(2)
  def availability(%{stock: 0}), do: {:sold_out, 14}
  def availability(%{stock: stock}) when stock < 5, do: {:low, stock}
  def availability(_product), do: {:in_stock, 1}
  defp slice(number, size), do: Enum.slice(all(), (number - 1) * size, size)
end
