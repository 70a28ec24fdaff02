defmodule Shop.Blocklist do
  @moduledoc "Computes a persistent term at its first use."
  def load, do: probe()

  def probe do
    with nil <- :persistent_term.get(__MODULE__, nil) do
      :persistent_term.put(__MODULE__, domains())
      domains()
    end
  end

  defp domains, do: ["spam.example"]
end
