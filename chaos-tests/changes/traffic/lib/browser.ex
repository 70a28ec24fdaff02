defmodule Shop.Browser do
  @moduledoc "A guest with every page open. It joins again if a page has closed."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, %{}, name: __MODULE__)
  def open, do: GenServer.call(__MODULE__, :open)
  def show, do: GenServer.call(__MODULE__, :show)

  @impl true
  def init(tabs), do: {:ok, tabs}

  @impl true
  def handle_call(:open, _from, earlier) do
    for {_name, {:ok, pid}} <- earlier, do: Process.exit(pid, :shutdown)
    tabs = Map.new(targets(), fn {name, target} -> {name, join(target)} end)
    for {_name, {:ok, pid}} <- tabs, do: GenServer.call(pid, :click)
    {:reply, :ok, tabs}
  end

  def handle_call(:show, _from, tabs) do
    tabs = Map.new(targets(), fn {name, target} -> {name, if(open?(tabs[name]), do: tabs[name], else: join(target))} end)
    {:reply, for({name, tab} <- Enum.sort(tabs), do: {name, shown(tab)}), tabs}
  end

  defp targets do
    paths = ~w(/counter /refunds /payouts /reports /audit /orders /edit /item)
    views = for path <- paths, do: {path, {MiniLive.View, {Shop.Router, path, "guest"}}}
    [{"channel", {MiniLive.Channel, {Shop.RoomChannel, "lobby"}}}, {"socket", {MiniLive.Transport, {Shop.Socket, "guest"}}} | views]
  end

  defp join({server, argument}), do: GenServer.start(server, argument)

  defp open?({:ok, pid}), do: Process.alive?(pid)
  defp open?(_), do: false

  defp shown(:ignore), do: :refused

  defp shown({:ok, pid}) do
    GenServer.call(pid, :show)
  catch
    :exit, _ -> :crashed
  end
end
