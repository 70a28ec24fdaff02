defmodule Shop.Locales do
  @moduledoc "Lists a directory at boot."
  def list, do: :persistent_term.put(:locales, Enum.sort(File.ls!(Application.app_dir(:shop, "priv/locales"))))
  def probe, do: :persistent_term.get(:locales)
end
