defmodule Ledger.Server do
  @moduledoc "Answers one request on each connection."
  use Task, restart: :permanent

  def start_link(_) do
    {:ok, ip} = :inet.parse_address(String.to_charlist(System.get_env("ADDRESS", "127.0.0.1")))
    options = [:binary, ip: ip, packet: :http_bin, active: false, reuseaddr: true, backlog: 1024]
    {:ok, listener} = :gen_tcp.listen(String.to_integer(System.fetch_env!("PORT")), options)
    Task.start_link(__MODULE__, :accept, [listener])
  end

  def accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener)
    spawn(__MODULE__, :serve, [socket])
    accept(listener)
  end

  def serve(socket) do
    with {:ok, {:http_request, _, {:abs_path, path}, _}} <- :gen_tcp.recv(socket, 0), :ok <- skip_headers(socket) do
      case String.split(path, "/", trim: true) do
        ["edition"] -> respond(socket, {200, Ledger.Edition.text()})
        other -> respond(socket, Ledger.Pages.get(other))
      end
    end

    :gen_tcp.close(socket)
  end

  defp respond(socket, {status, body}) do
    :gen_tcp.send(socket, "HTTP/1.1 #{status} -\r\nconnection: close\r\ncontent-length: #{byte_size(body)}\r\n\r\n#{body}")
  end

  defp skip_headers(socket) do
    case :gen_tcp.recv(socket, 0) do
      {:ok, :http_eoh} -> :ok
      {:ok, _header} -> skip_headers(socket)
      error -> error
    end
  end
end
