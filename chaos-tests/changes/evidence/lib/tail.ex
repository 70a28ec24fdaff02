defmodule Shop.Tail do
  @moduledoc "Runs a fun over an endless stream."
  def load, do: DynamicSupervisor.start_child(Shop.Later, {Task, &__MODULE__.follow/0})
  def follow, do: Enum.each(Stream.interval(600_000), fn line -> IO.puts("line #{line}") end)
  def probe, do: :ok
end
