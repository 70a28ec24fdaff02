defmodule Shop.Watch do
  @moduledoc "A task that notes each stray message, so that a probe shows a system message sent to it."
  use Task, restart: :permanent

  def start_link(_) do
    {:ok, pid} = Task.start_link(__MODULE__, :loop, [[]])
    Process.register(pid, __MODULE__)
    {:ok, pid}
  end

  def report do
    ref = make_ref()
    send(__MODULE__, {:report, self(), ref})

    receive do
      {^ref, seen} -> seen
    after
      2000 -> exit(:timeout)
    end
  end

  def loop(seen) do
    receive do
      {:report, from, ref} ->
        send(from, {ref, seen})
        loop(seen)

      {:system, _, _} ->
        loop([:system | seen])

      _ ->
        loop([:other | seen])
    end
  end
end
