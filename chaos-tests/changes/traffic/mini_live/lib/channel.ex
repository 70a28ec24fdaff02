defmodule MiniLive.Channel do
  @moduledoc "Stands in for Phoenix.Channel.Server."
  use GenServer

  @impl true
  def init({channel, topic}) do
    Process.put(:"$initial_call", {channel, :join, 3})
    {:ok, assigns} = channel.join(topic, %{}, %{})
    {:ok, {channel, assigns}}
  end

  @impl true
  def handle_call(_event, _from, {channel, assigns} = state), do: {:reply, channel.handle_in("say", %{}, assigns), state}
end

defmodule MiniLive.Transport do
  @moduledoc "Stands in for the process of a websocket."
  use GenServer

  @impl true
  def init({handler, params}) do
    Process.put(:"$process_label", {Phoenix.Socket, handler, nil})
    if handler.connect(params, %{}, %{}) == :ok, do: {:ok, handler}, else: :ignore
  end

  @impl true
  def handle_call(_event, _from, handler), do: {:reply, :connected, handler}
end
