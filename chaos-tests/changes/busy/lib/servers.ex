defmodule Shop.Options do
  def check(%{days: days}), do: if(days > 0, do: :ok, else: :error)
  def size(%{days: days}), do: days * 10
end

defmodule Shop.Texts do
  def read(name), do: File.read!(Path.join(:code.priv_dir(:shop), name))
end

defmodule Shop.Startup do
  @moduledoc "Reads one file and keeps one number, and only checks the rest."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, %{days: 14}, name: __MODULE__)
  def get, do: GenServer.call(__MODULE__, :get)
  def handle_call(:get, _from, state), do: {:reply, state, state}

  def init(options) do
    state = {Shop.Texts.read("greeting.txt"), Shop.Options.size(options)}
    :ok = Shop.Options.check(%{days: 14})
    {:ok, state}
  end
end

defmodule Shop.Scale do
  @moduledoc "Only one of its clauses keeps anything."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, 0, name: __MODULE__)
  def tare(grams), do: GenServer.call(__MODULE__, {:tare, grams})
  def weigh(grams), do: GenServer.call(__MODULE__, {:weigh, grams})
  def init(tare), do: {:ok, %{tare: tare}}
  def handle_call({:tare, grams}, _from, state), do: {:reply, :ok, %{state | tare: grams}}
  def handle_call({:weigh, grams}, _from, state), do: {:reply, {grams - state.tare, :net}, state}
end

defmodule Shop.Feed do
  @moduledoc "Nothing ever resets it."
  use GenServer
  require Logger

  def start_link(_), do: GenServer.start_link(__MODULE__, 0, name: __MODULE__)
  def connect, do: GenServer.cast(__MODULE__, :connected)
  def get, do: GenServer.call(__MODULE__, :get)
  def init(limit), do: {:ok, limit}
  def handle_call(:get, _from, limit), do: {:reply, limit, limit}
  def handle_cast(:connected, _limit), do: {:noreply, limit()}
  def handle_cast(:reset, _limit), do: {:noreply, fallback()}

  def handle_info(:idle, limit) do
    Logger.debug("The feed is idle")
    {:noreply, limit}
  end

  # The compiler would copy a constant into the caller.
  defp limit, do: Enum.sum([100])
  defp fallback, do: Enum.sum([5])
end
