defmodule Shop.Exporters do
  @moduledoc "Finds plug-ins at boot."
  def discover do
    found = for module <- Application.spec(:shop, :modules), function_exported?(module, :extension, 0), do: module.extension()
    :persistent_term.put(:exporters, found)
  end

  def probe, do: :persistent_term.get(:exporters)
end
