defmodule Ledger.Postgres do
  @moduledoc "Just enough of PostgreSQL's protocol for queries that return one column."

  def connect(port) do
    {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, port, [:binary, active: false])
    send_message(socket, "", <<3::16, 0::16, "user", 0, "postgres", 0, 0>>)
    rows(socket)
    socket
  end

  def query(socket, text) do
    send_message(socket, "Q", <<text::binary, 0>>)
    rows(socket)
  end

  defp send_message(socket, type, body), do: :ok = :gen_tcp.send(socket, [type, <<byte_size(body) + 4::32>>, body])

  defp rows(socket) do
    {:ok, <<type, length::32>>} = :gen_tcp.recv(socket, 5)
    {:ok, body} = :gen_tcp.recv(socket, length - 4)

    case {type, body} do
      {?Z, _} -> []
      {?E, _} -> raise body
      {?D, <<1::16, _length::32, value::binary>>} -> [value | rows(socket)]
      _ -> rows(socket)
    end
  end
end
