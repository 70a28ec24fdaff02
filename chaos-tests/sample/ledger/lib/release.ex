defmodule Ledger.Release do
  def migrate, do: Ledger.Store.open() |> Ledger.Store.put("migration-1") |> Ledger.Store.close()
end
