defmodule Shop.Wizard do
  @moduledoc "Holds the name of a step, and a map with string keys."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: GenServer.call(__MODULE__, :begin)
  def init(_), do: {:ok, nil}
  def handle_call(:begin, _from, _), do: {:reply, :ok, {:address, %{"name" => "Ann", "city" => "Oslo", "zip" => 1}}}
  def handle_call(:probe, _from, {:address, %{"name" => name}} = state), do: {:reply, name, state}
  def handle_call(:probe, _from, state), do: {:reply, :not_begun, state}
end
