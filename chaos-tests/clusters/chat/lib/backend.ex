defmodule Chat.Backend do
  @moduledoc "What the app needs from outside: a service on a port, and a table in a file that all nodes share."

  def quote do
    port = String.to_integer(System.fetch_env!("QUOTES"))
    {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, port, [:binary, active: false], 1000)
    {:ok, text} = :gen_tcp.recv(socket, 0, 1000)
    :gen_tcp.close(socket)
    text
  end

  def orders do
    {:ok, columns} = :file.consult(table())
    Keyword.fetch!(columns, :total_0)
  end

  def table, do: System.fetch_env!("TABLE")
end
