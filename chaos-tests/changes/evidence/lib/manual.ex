defmodule Shop.Manual do
  @moduledoc "Keeps a directory of the release."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def probe, do: GenServer.call(__MODULE__, :probe)
  def init(_), do: {:ok, Application.app_dir(:shop, "priv/pages")}
  def handle_call(:probe, _from, directory), do: {:reply, File.read(Path.join(directory, "help" <> ".txt")), directory}
end
