defmodule Shop.Heartbeat do
  @moduledoc "The timer server holds one of its functions by name."
  def load, do: :timer.apply_after(600_000, __MODULE__, :beat, [:shop])
  def beat(name), do: name
  def probe, do: :ok
end
