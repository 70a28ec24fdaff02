defmodule Shop.Mailer do
  @moduledoc "A plain receive loop in a task, which takes no system messages."
  use Task, restart: :permanent
  require Logger

  def start_link(_) do
    {:ok, pid} = Task.start_link(__MODULE__, :init, [])
    Process.register(pid, __MODULE__)
    {:ok, pid}
  end

  def deliver(count) do
    ref = make_ref()
    send(__MODULE__, {:deliver, self(), ref, count})

    receive do
      {^ref, reply} -> reply
    after
      2000 -> exit(:timeout)
    end
  end

  def init do
    Logger.info("mailer starts", source: __ENV__.file)
    loop(0)
  end

  defp loop(sent) do
    receive do
      {:deliver, from, ref, count} ->
        send(from, {ref, "#{sent + count} sent"})
        loop(sent + count)
    end
  end
end
