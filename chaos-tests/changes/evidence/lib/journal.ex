defmodule Shop.Journal do
  @moduledoc "Continues both after init/1 and after each call."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: Enum.map(1..2, fn _ -> GenServer.call(__MODULE__, :write) end) |> List.last()

  def init(options) do
    Toolkit.options(options)
    if System.get_env("PORT"), do: {:ok, nil, {:continue, :replay}}, else: {:stop, refusal()}
  end

  def handle_continue(:replay, _), do: {:noreply, "replayed"}
  def handle_continue(:flush, _), do: {:noreply, "flushed"}
  def handle_call(:write, _from, status), do: {:reply, status, status, {:continue, :flush}}
  def refusal, do: "#{node()} has no port"
end
