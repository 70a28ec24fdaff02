defmodule Shop.Product do
  defstruct name: nil, cost: 0

  def new(name, cost), do: %__MODULE__{name: name, cost: cost}

  def describe(product), do: "#{product.name} for #{product.cost}"
end
