defmodule Shop.Tax do
  def vat(net), do: div(net * 20, 100)
end
