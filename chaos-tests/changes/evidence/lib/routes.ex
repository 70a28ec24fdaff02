defmodule Shop.Routes do
  @moduledoc "Start-up code that a console can call too."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def init(_), do: {:ok, reload()}
  def reload, do: :persistent_term.put(:routes, paths())
  def probe, do: :persistent_term.get(:routes)
  defp paths, do: ["/", "/cart"]
end
