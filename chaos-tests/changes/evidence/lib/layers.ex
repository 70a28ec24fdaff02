defmodule Shop.Layers do
  @moduledoc "A client that waits far below its caller."
  for depth <- 1..10, do: def(unquote(:"call#{depth}")(), do: {unquote(:"call#{depth + 1}")()})
  def call11, do: Process.sleep(600_000)
  def run(module), do: module.forward()
end
