defmodule Chat.Stock do
  # A fun is only valid on a node that has the same version of this module.
  def take, do: Agent.cast({:stock, Chat.any_node()}, fn stock -> Map.put(stock, :last, label()) end)
  def label, do: "Stock"
end
