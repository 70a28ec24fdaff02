defmodule Shop.Metrics do
  @moduledoc "MiniWeb.Reporter calls this once, through a variable."

  def metrics, do: [:orders, :visits]
end
