defmodule Shop.Wishlist do
  use Agent

  def start_link(_), do: Agent.start_link(fn -> [] end, name: __MODULE__)
  def add(item), do: Agent.update(__MODULE__, &[item | &1])
  def remove(item), do: Agent.update(__MODULE__, &List.delete(&1, item))
  def items, do: Agent.get(__MODULE__, &Enum.join(&1, ","))
end
