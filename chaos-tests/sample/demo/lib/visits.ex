defmodule Hello.Visits do
  @moduledoc "Counts visits in memory, so a restart sets the count back to zero."
  use Agent

  def start_link(_), do: Agent.start_link(Kernel, :abs, [0], name: __MODULE__)
  def count, do: Agent.get(__MODULE__, & &1)
  def add, do: Agent.get_and_update(__MODULE__, &{&1 + 1, &1 + 1})
end
