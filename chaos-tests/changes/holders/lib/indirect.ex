defmodule Shop.Limits do
  def member?(guest), do: guest != "expelled"
  def for_steps, do: 11
  def for_ticks, do: 12
  def for_relay, do: 13
  def for_start, do: 14
end

defmodule Shop.Seats do
  @moduledoc "Looks like a cache, but others can see who has an entry."
  def taken, do: :ets.info(:seats, :size)

  def ensure(guest) do
    case :ets.lookup(:seats, guest) do
      [{_, token}] ->
        token

      [] ->
        token = System.unique_integer()
        :ets.insert(:seats, {guest, token})
        token
    end
  end
end

defmodule Shop.Starter do
  @moduledoc "A child that stores its argument, and starts no process."
  use GenServer, restart: :temporary

  def start_link(value) do
    :ets.insert(:results, {:started, value})
    :ignore
  end

  def init(_), do: :ignore
end

defmodule Shop.Relay do
  @moduledoc "A worker that passes its argument on, and has exited before any upgrade."
  use GenServer, restart: :temporary

  def run(receiver), do: GenServer.start(__MODULE__, receiver)

  def init(receiver) do
    GenServer.call(receiver, {:add, Shop.Limits.for_relay()})
    :ignore
  end
end

defmodule Shop.Ticker do
  def start do
    count = Shop.Limits.for_ticks()
    Task.start(fn -> Enum.each(Stream.interval(60_000), fn _ -> IO.puts(count) end) end)
  end
end

defmodule Shop.Desk do
  def join(guest), do: if(Shop.Limits.member?(guest), do: Shop.Seats.ensure(guest))
  def process, do: Enum.reduce(steps(), Shop.Limits.for_steps(), fn step, value -> step.(value) end)
  def delegate, do: DynamicSupervisor.start_child(Shop.Workers, {Shop.Starter, Shop.Limits.for_start()})
  defp steps, do: [&(&1 + 1), &:ets.insert(:results, {:steps, &1})]
end
