defmodule Shop.Checkout do
  def totals(products, code, country) do
    net = sum(products, :cents)
    grams = sum(products, :grams)
    [net: net, discount: discount(net, code), tax: tax(net, country), shipping: shipping(grams, country)]
  end

  def coupon("SPRING"), do: {:percent, 15}
  def coupon("WELCOME"), do: {:cents, 500}
  def coupon(_code), do: {:invalid, "unknown code"}
  def delivery(day, country), do: Date.add(day, if(country == "DE", do: 2, else: 6))
  def installments(cents), do: for(months <- [3, 6, 12], do: {months, div(cents, months) + 99})

  def validate(email, postcode) do
    cond do
      not String.contains?(email, "@") -> {:email, "has no at sign"}
      String.length(postcode) != 5 -> {:postcode, "needs five digits"}
      true -> {:valid, String.downcase(email)}
    end
  end

  defp discount(net, code) do
    case coupon(code) do
      {:percent, share} -> percent(net, share)
      {:cents, cents} -> min(cents, net)
      {:invalid, _why} -> 0
    end
  end

  defp tax(net, country), do: percent(net, Map.get(%{"DE" => 19, "FR" => 20}, country, 0))
  defp shipping(grams, "DE"), do: 390 + div(grams, 500) * 60
  defp shipping(grams, _country), do: 990 + div(grams, 250) * 85
  defp percent(cents, share), do: div(cents * share, 100)
  defp sum(products, key), do: products |> Enum.map(fn product -> Map.fetch!(product, key) end) |> Enum.sum()
end
