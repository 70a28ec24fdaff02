defmodule Shop.Formatter do
  @moduledoc "Stores a fun at boot, which only requests call."
  def install, do: :persistent_term.put(:formatter, fn amount -> Shop.Currency.format(amount) end)
  def probe, do: :persistent_term.get(:formatter).(5)
end
