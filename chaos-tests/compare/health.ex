defmodule Hello.Health do
  @moduledoc "Answers every HTTP request with 200, for the health checks of the compared tools."
  use Task, restart: :permanent

  def start_link(_) do
    {:ok, listener} = :gen_tcp.listen(4000, active: false, reuseaddr: true)
    Task.start_link(fn -> accept(listener) end)
  end

  defp accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener)
    :gen_tcp.recv(socket, 0, 1000)
    :gen_tcp.send(socket, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
    :gen_tcp.close(socket)
    accept(listener)
  end
end
