defmodule Shop.Room do
  @moduledoc "Joins a process group when a call tells it to."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def load, do: DynamicSupervisor.start_child(Shop.Later, __MODULE__) && GenServer.call(__MODULE__, :join)
  def probe, do: length(:pg.get_members(group()))
  def init(_), do: {:ok, nil}
  def handle_call(:join, _from, state), do: {:reply, :pg.join(group(), self()), state}
  defp group, do: :staff_room
end
