defmodule Shop.Scanner do
  @moduledoc "Holds a keyword list that lacks an optional key."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__) && GenServer.call(__MODULE__, {:set_up, "top"})
  def init(_), do: {:ok, nil}
  def handle_call({:set_up, tray}, _from, _), do: {:reply, :ok, [tray: tray]}
  def handle_call(:probe, _from, settings), do: {:reply, {Keyword.get(settings, :tray), Keyword.get(settings, :dpi, 300)}, settings}
end
