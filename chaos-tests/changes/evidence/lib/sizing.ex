defmodule Shop.Sizing do
  @moduledoc "runtime.exs calls this through an alias."
  def workers, do: 4
  def probe, do: Application.fetch_env!(:shop, :workers)
end
