defmodule Chat.Topic do
  @moduledoc "A value that each node keeps, and that the health check reads."

  def announce do
    for node <- Node.list(), do: Agent.cast({:topic, node}, __MODULE__, :keep, ["welcome"])
  end

  def keep(old, new), do: if(is_binary(old), do: new, else: old)
  def valid?, do: is_binary(Agent.get(:topic, Function, :identity, []))
end
