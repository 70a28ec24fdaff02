defmodule Shop.Report do
  @moduledoc "Has a long request."
  def load, do: Process.register(spawn(__MODULE__, :compute, []), __MODULE__)
  def probe, do: "report"

  # It ends once it runs old code, as a long request does sooner or later.
  def compute, do: [Shop.Waiting.until_replaced(__MODULE__)]
end
