defmodule Shop.Export do
  @moduledoc "A dynamic worker that lives only during a probe."
  use GenServer, restart: :temporary

  def start_link(_), do: GenServer.start_link(__MODULE__, [])

  def run do
    {:ok, pid} = DynamicSupervisor.start_child(Shop.Workers, __MODULE__)
    format = GenServer.call(pid, :format)
    :ok = DynamicSupervisor.terminate_child(Shop.Workers, pid)
    format
  end

  @impl true
  def init([]), do: {:ok, "csv"}

  @impl true
  def handle_call(:format, _from, format), do: {:reply, format, format}
end
