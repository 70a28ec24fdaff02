defmodule Shop.Printer do
  @moduledoc "Holds a keyword list."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__) && GenServer.call(__MODULE__, {:set_up, "A4"})
  def init(_), do: {:ok, nil}
  def handle_call({:set_up, paper}, _from, _), do: {:reply, :ok, [paper: paper]}
  def handle_call(:probe, _from, settings), do: {:reply, Keyword.fetch!(settings, :paper), settings}
end
