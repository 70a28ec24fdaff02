defmodule Shop.Busy do
  @moduledoc "Computes, and never waits."
  def until(deadline), do: System.monotonic_time(:millisecond) >= deadline or until(deadline)
end
