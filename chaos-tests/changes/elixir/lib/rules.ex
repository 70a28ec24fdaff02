defmodule Shop.Rules do
  def discount, do: fn amount -> amount - 10 end

  def label, do: "Discounts"
end
