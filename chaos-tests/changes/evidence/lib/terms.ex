defmodule Shop.Terms do
  @moduledoc "Reads a file at its first use, and keeps the text. Only the changes that need it load it."
  def load, do: probe()

  def probe do
    unless :persistent_term.get(:terms, nil), do: :persistent_term.put(:terms, File.read!(Application.app_dir(:shop, "priv/legal/terms.txt")))
    :persistent_term.get(:terms)
  end
end
