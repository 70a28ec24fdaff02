defmodule Shop.Tax do
  @moduledoc "Leaves it to another module to keep its result."
  def load, do: probe()
  def probe, do: Shop.Once.get(:tax, fn -> percent() / 100 end)
  def percent, do: 19
end
