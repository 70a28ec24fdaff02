defmodule Shop.Loyalty do
  @moduledoc "A child that a flag of the dependency turns on."
  use Agent

  def start_link(_), do: Agent.start_link(Map, :new, [], name: __MODULE__)
  def probe, do: {Toolkit.enabled?(:loyalty), is_pid(Process.whereis(__MODULE__))}
end
