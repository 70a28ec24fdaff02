defmodule Shop.Mailbox do
  @moduledoc "Plain loops, and a way to ask one."
  def stream, do: Stream.repeatedly(&__MODULE__.next/0)
  def next, do: receive(do: (message -> message))

  def serve(handler) do
    send(next(), {:answer, handler.()})
    serve(handler)
  end

  def ask(name) do
    send(name, self())
    receive do: ({:answer, answer} -> answer), after: (2000 -> :silent)
  end
end
