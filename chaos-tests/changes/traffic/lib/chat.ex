defmodule Shop.Room do
  @moduledoc "Counts the messages that it cannot read."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, 0, name: __MODULE__)
  def say(name, text), do: GenServer.cast(__MODULE__, {:say, name, text})
  def garbled, do: GenServer.call(__MODULE__, :garbled)

  @impl true
  def init(garbled), do: {:ok, garbled}

  @impl true
  def handle_call(:garbled, _from, garbled), do: {:reply, garbled, garbled}

  @impl true
  def handle_cast({:say, _name, text}, garbled) do
    # Some messages should be waiting, but on a busy machine the backlog must not grow without end.
    {_, waiting} = Process.info(self(), :message_queue_len)
    if waiting < 10, do: Process.sleep(1)
    {:noreply, if(text == "hello", do: garbled, else: garbled + 1)}
  end
end

defmodule Shop.Speaker do
  @moduledoc "Always has its next message already, so it is never idle."
  use GenServer

  def start_link(number), do: GenServer.start_link(__MODULE__, number)

  @impl true
  def init(number) do
    :pg.start(:speakers)
    :pg.join(:speakers, :all, self())
    {:ok, number}
  end

  @impl true
  def handle_info(:talk, number) do
    send(self(), :talk)
    Process.sleep(80 + number)
    Shop.Room.say("ann", "hello")
    {:noreply, number}
  end
end
