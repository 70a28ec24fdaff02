defmodule Shop.Compiler do
  @moduledoc "Compiles a schema when it starts."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(schema), do: {:ok, {schema.fields(), function_exported?(schema, :indexes, 0)}}
  def handle_call(:probe, _from, compiled), do: {:reply, compiled, compiled}
end
