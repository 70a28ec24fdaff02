defmodule Shop.Sweeper do
  @moduledoc "Gains a conversion, and a table in init/1."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)

  def init(_) do
    {:ok, %{swept: 0}}
  end

  def handle_call(:probe, _from, state), do: {:reply, :ets.info(:sweeper_log, :size), state}
end
