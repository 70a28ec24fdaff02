defmodule Shop.Router do
  @default %{name: :default, extra: %{}}
  @staff %{name: :staff, extra: %{layout: {Shop.Layouts, :staff}}}

  def __routes__, do: []

  def match("/cart"), do: {Shop.CartLive, nil, [], @default}
  def match("/counter"), do: {Shop.CounterLive, nil, [], @default}
  def match("/orders"), do: {Shop.OrdersLive, nil, [], @default}
  def match("/posts"), do: {Shop.PostsLive, nil, [], @default}
  def match("/stock"), do: {Shop.StockLive, nil, [], @staff}
  def match("/version"), do: {Shop.VersionLive, nil, [], @default}
end

defmodule Shop.Browser do
  @moduledoc "A guest with every page open. It joins again if a view has closed."
  use GenServer

  @paths ~w(/cart /counter /orders /posts /stock /version)

  def start_link(_), do: GenServer.start_link(__MODULE__, %{}, name: __MODULE__)

  @doc "Sends an event to each view, and returns the pages."
  def send_event(event), do: GenServer.call(__MODULE__, event)

  @impl true
  def init(tabs), do: {:ok, tabs}

  @impl true
  def handle_call(event, _from, tabs) do
    tabs = Map.new(@paths, &{&1, rejoin(tabs[&1], &1)})
    {:reply, for(path <- @paths, do: {path, page(tabs[path], event)}), tabs}
  end

  defp rejoin(tab, path) do
    case tab do
      {:ok, pid} -> if Process.alive?(pid), do: tab, else: join(path)
      _ -> join(path)
    end
  end

  # A real browser is outside the VM, so the name of the router must not lead from the views to this server.
  defp join(path), do: GenServer.start(Phoenix.LiveView.Channel, {Module.concat(Shop, "Router"), path})

  defp page({:ok, pid}, event) do
    GenServer.call(pid, event)
  catch
    :exit, _ -> :crashed
  end

  defp page(_error, _event), do: :crashed
end
