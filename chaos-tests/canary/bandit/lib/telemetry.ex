defmodule :telemetry do
  @moduledoc "Keeps handlers in a table, and calls them in the process that emits an event."
  use Agent

  def start_link(_) do
    table = fn -> :ets.new(__MODULE__, [:named_table, :public, :duplicate_bag, read_concurrency: true]) end
    Agent.start_link(table, name: :telemetry_handler_table)
  end

  def attach_many(id, events, function, config) do
    :ets.insert(__MODULE__, for(event <- events, do: {event, id, function, config}))
    :ok
  end

  def detach(id), do: :ets.match_delete(__MODULE__, {:_, id, :_, :_})
  def list_handlers(event), do: for({_, id, _, config} <- :ets.lookup(__MODULE__, event), do: %{id: id, config: config})

  def execute(event, measurements, metadata) do
    for {_, _, function, config} <- :ets.lookup(__MODULE__, event), do: function.(event, measurements, metadata, config)
  end
end
