defmodule Shop.Relay do
  @moduledoc "Loops, and waits deeper than a stack trace shows."
  def load, do: spawn(Shop.Layers, :run, [__MODULE__])
  def probe, do: "relay"

  def forward do
    Shop.Layers.call1()
    forward()
  end
end
