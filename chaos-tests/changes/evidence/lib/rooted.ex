defmodule Shop.Rooted do
  @moduledoc "Finds files through RELEASE_ROOT."
  def probe, do: {read("share/address"), read("lib/shop-1.0.0/priv/hours.txt")}
  defp read(path), do: File.read(Path.join(System.fetch_env!("RELEASE_ROOT"), path))
end
