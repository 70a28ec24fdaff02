defmodule Hello.Application do
  @moduledoc "Replaces the application of `chaos-tests/hello` with a worker that reports to a witness."
  use Application

  @impl true
  def start(_type, _args) do
    worker = %{id: :worker, start: {Task, :start_link, [Hello.Work, :report, ["worker", :infinity]]}}
    Supervisor.start_link([worker], strategy: :one_for_one)
  end
end

defmodule Hello.Work do
  @doc "Tells the witness every 100 ms that this process is at work."
  def report(kind, beats) do
    {:ok, socket} = :gen_udp.open(0)
    {:ok, witness} = :inet.parse_address(String.to_charlist(System.fetch_env!("WITNESS")))
    port = String.to_integer(System.fetch_env!("WITNESS_PORT"))
    line = "#{kind} #{System.fetch_env!("NODE")} #{System.os_time()}"
    IO.puts(line)
    ticks = Stream.interval(100)
    Enum.each(if(beats == :infinity, do: ticks, else: Stream.take(ticks, beats)), fn _ -> :gen_udp.send(socket, witness, port, line) end)
  end
end
