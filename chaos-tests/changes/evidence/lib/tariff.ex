defmodule Shop.Tariff do
  @moduledoc "Computes a row at its first use."
  def load, do: probe()

  def probe do
    if :ets.lookup(:shop_rows, :tariff) == [], do: :ets.insert(:shop_rows, {:tariff, rates()})
    :ets.lookup(:shop_rows, :tariff)
  end

  defp rates, do: [5, 9]
end
