defmodule Shop.Warmer do
  @moduledoc "A task that runs once at boot, and is named by module, function and arguments."
  use Task

  def start_link(argument), do: Task.start_link(__MODULE__, :run, [argument])
  def run(_), do: :persistent_term.put(:shop_warm, 1)
end
