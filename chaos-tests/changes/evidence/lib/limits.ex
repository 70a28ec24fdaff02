defmodule Shop.Limits do
  @moduledoc "Computes a key of the application environment at its first use."
  def load, do: probe()

  def probe do
    unless Application.get_env(:shop, :upload_bytes), do: Application.put_env(:shop, :upload_bytes, megabytes() * 1_000_000)
    Application.get_env(:shop, :upload_bytes)
  end

  def megabytes, do: 8
end
