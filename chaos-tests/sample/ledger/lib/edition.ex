defmodule Ledger.Edition do
  def text, do: "Edition 1"
end
