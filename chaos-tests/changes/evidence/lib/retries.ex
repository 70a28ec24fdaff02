defmodule Shop.Retries do
  @moduledoc "Has a helper that is named like a callback."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(options), do: {:ok, handle_limits(options)}
  def handle_limits(options), do: Keyword.get(options, :attempts, 3)
  def handle_call(:probe, _from, attempts), do: {:reply, attempts, attempts}
end
