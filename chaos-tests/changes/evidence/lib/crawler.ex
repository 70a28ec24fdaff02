defmodule Shop.Crawler do
  @moduledoc "Never returns from a callback. Only the changes that need it start it."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def load, do: GenServer.cast(__MODULE__, :crawl)
  def probe, do: GenServer.call(Shop.Pacer, :wait) && GenServer.call(Shop.Pacer, :wait)
  def init(_), do: {:ok, nil}
  def handle_cast(:crawl, _), do: crawl()

  defp crawl do
    GenServer.call(Shop.Pacer, {:fetch, "/offers"})
    crawl()
  end
end
