defmodule Shop.Visit do
  @moduledoc "A worker whose state is a small map that another module builds."
  use GenServer, restart: :temporary

  def start_link(visit), do: GenServer.start_link(__MODULE__, visit, name: __MODULE__)

  @impl true
  def init(visit), do: {:ok, visit}

  @impl true
  def handle_call(:describe, _from, visit), do: {:reply, visit.guest, visit}
end

defmodule Shop.Visits do
  def open(guest), do: DynamicSupervisor.start_child(Shop.Workers, {Shop.Visit, %{guest: guest}})
  def describe, do: GenServer.whereis(Shop.Visit) && GenServer.call(Shop.Visit, :describe)
end
