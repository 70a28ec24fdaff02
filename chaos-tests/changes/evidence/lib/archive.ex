defmodule Shop.Archive do
  @moduledoc "Owns a private table, and mostly waits inside a callback. Only the changes that need it start it."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def init(pause), do: {:ok, {:ets.new(:archive, [:private]), pause}}

  def handle_cast({:put, document}, {table, _} = state) do
    :ets.insert(table, {1, document})
    handle_cast(:upload, state)
  end

  def handle_cast(:upload, {_, pause} = state) do
    Process.sleep(pause)
    GenServer.cast(self(), :upload)
    {:noreply, state}
  end

  def handle_call(:all, _from, {table, _} = state), do: {:reply, for({_, one} <- :ets.tab2list(table), do: one), state}
end
