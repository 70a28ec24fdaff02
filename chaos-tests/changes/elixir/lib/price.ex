defmodule Shop.Price do
  def total(net), do: net + Shop.Tax.vat(net)

  def code(number), do: Shop.Legacy.code(number)
end
