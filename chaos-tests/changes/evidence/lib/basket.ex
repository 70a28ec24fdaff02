defmodule Shop.Basket do
  @moduledoc "Holds plain maps."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: GenServer.call(__MODULE__, :fill)
  def init(_), do: {:ok, []}
  def handle_call(:fill, _from, _), do: {:reply, :ok, [%{item: "tea", cents: 300}]}
  def handle_call(:probe, _from, lines), do: {:reply, for(%{cents: cents} <- lines, do: cents), lines}
end
