defmodule Shop.Carriers do
  @moduledoc "Stores the defaults of the plug-ins that the configuration names."
  def collect do
    :ets.new(:carrier_settings, [:named_table])
    for carrier <- Application.fetch_env!(:shop, :carriers), do: :ets.insert(:carrier_settings, carrier.defaults())
  end

  def probe, do: {Enum.sort(:ets.tab2list(:carrier_settings)), Shop.Courier.defaults()}
end
