defmodule Shop.Tree do
  @moduledoc "Children that are declared neither in start/2 nor in a supervisor."

  def children, do: [{Shop.Desk, {:help_desk, 1}}]
end
