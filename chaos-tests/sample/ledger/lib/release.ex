defmodule Ledger.Release do
  def migrate do
    case Ledger.Store.open() do
      # The app keeps that file in memory, so nothing else may write to it.
      {:file, _names} -> :ok
      store -> store |> Ledger.Store.put("migration-1") |> Ledger.Store.close()
    end
  end
end
