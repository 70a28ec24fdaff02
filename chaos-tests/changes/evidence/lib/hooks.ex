defmodule Shop.Hooks do
  @moduledoc "Keeps callbacks by name in the application environment."
  def load, do: Application.put_env(:shop, :hooks, paid: {Shop.Receipts, :print}, audit: Shop.Audit)

  def probe do
    [paid: {module, function}, audit: auditor] = Application.fetch_env!(:shop, :hooks)
    {apply(module, function, [1]), auditor.note(1)}
  end
end
