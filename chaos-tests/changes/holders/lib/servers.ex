defmodule Shop.Blocklist do
  @moduledoc "Computes its list on first use."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def blocked?(name), do: GenServer.call(__MODULE__, name)
  def init(_), do: {:ok, nil}

  def handle_call(name, _from, names) do
    names = names || defaults()
    {:reply, name in names, names}
  end

  defp defaults, do: ["spammer"]
end

defmodule Shop.Client do
  @moduledoc "Subscribes when its connection comes up."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def connect, do: GenServer.call(__MODULE__, :connected)
  def topics, do: Enum.sort(Registry.keys(Shop.Topics, Process.whereis(__MODULE__)))
  def init(_), do: {:ok, nil}

  def handle_call(:connected, _from, state) do
    for topic <- ["orders"], do: Registry.register(Shop.Topics, topic, nil)
    {:reply, :ok, state}
  end
end

defmodule Shop.Digest do
  @moduledoc "Sets a long timer. It reports the time that was left then, so that an old VM matches a new one."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def schedule, do: GenServer.call(__MODULE__, :schedule)
  def hours_left, do: GenServer.call(__MODULE__, :left)
  def init(_), do: {:ok, nil}
  def handle_call(:schedule, _from, _delay), do: {:reply, :ok, Process.read_timer(Process.send_after(self(), :send, :timer.hours(24)))}
  def handle_call(:left, _from, delay), do: {:reply, delay && round(delay / 3_600_000), delay}
end

defmodule Shop.Limiter do
  @moduledoc "Starts on demand, with a limit from its caller."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def limit, do: GenServer.whereis(__MODULE__) && GenServer.call(__MODULE__, :limit)
  def init(limit), do: {:ok, limit}
  def handle_call(:limit, _from, limit), do: {:reply, limit, limit}
end

defmodule Shop.Lines do
  @moduledoc "Keeps plain maps."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def add(sku), do: GenServer.call(__MODULE__, {:add, sku})
  def counts, do: GenServer.call(__MODULE__, :counts)
  def init(_), do: {:ok, []}
  def handle_call({:add, sku}, _from, lines), do: {:reply, :ok, [%{sku: sku, count: 1, gift: false} | lines]}
  def handle_call(:counts, _from, lines), do: {:reply, Enum.map(lines, & &1.count), lines}
end

defmodule Shop.Poller do
  @moduledoc "Keeps its job only in a timer."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def watch(feed), do: send(__MODULE__, {:poll, feed})
  def fields, do: GenServer.call(__MODULE__, :fields)
  def init(_), do: {:ok, 0}
  def handle_call(:fields, _from, fields), do: {:reply, fields, fields}

  def handle_info({:poll, feed}, _fields) do
    Process.send_after(self(), {:poll, feed}, 60_000)
    {:noreply, map_size(feed)}
  end
end
