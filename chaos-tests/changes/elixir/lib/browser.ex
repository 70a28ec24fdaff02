defmodule Shop.Browser do
  @moduledoc "Keeps each view open from the start, and mounts it again when its process exits, as LiveView's client does."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, [Shop.CounterLive, Shop.PagerLive], name: __MODULE__)
  def render(view), do: GenServer.call(__MODULE__, {view, :render})
  def click(view, event), do: GenServer.call(__MODULE__, {view, {:event, event}})

  @impl true
  def init(views), do: {:ok, Map.new(views, &{&1, mount(&1)})}

  @impl true
  def handle_call({view, request}, _from, open) do
    {:reply, GenServer.call(open[view], request), open}
  catch
    # The view ended before its DOWN message was handled.
    :exit, {reason, _} when reason != :timeout ->
      pid = mount(view)
      {:reply, pid && attempt(pid, request), %{open | view => pid}}
  end

  @impl true
  def handle_info({:DOWN, _, :process, ended, _}, open) do
    {:noreply, Map.new(open, fn {view, pid} -> {view, if(pid == ended, do: mount(view), else: pid)} end)}
  end

  defp attempt(pid, request) do
    GenServer.call(pid, request)
  catch
    :exit, _ -> :crashed
  end

  defp mount(view) do
    case DynamicSupervisor.start_child(Shop.LiveSocket, {MiniWeb.Channel, view}) do
      {:ok, pid} -> tap(pid, &Process.monitor/1)
      # A real browser is outside the VM, so a broken view must not keep the app from starting.
      {:error, _} -> nil
    end
  end
end
