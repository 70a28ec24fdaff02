defmodule Hello.Server do
  @moduledoc "Replaces the server of `chaos-tests/hello` with one that speaks HTTP. It drops a request for `/drop`."
  use Task, restart: :permanent

  def start_link(_) do
    port = String.to_integer(System.fetch_env!("PORT"))
    {:ok, listener} = :gen_tcp.listen(port, ip: {127, 0, 0, 1}, packet: :http_bin, active: false, reuseaddr: true)
    Task.start_link(fn -> accept(listener) end)
  end

  defp accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener)
    with {:ok, {:http_request, _, {:abs_path, path}, _}} when path != "/drop" <- :gen_tcp.recv(socket, 0, 1000) do
      respond(socket)
    end
    :gen_tcp.close(socket)
    accept(listener)
  end

  defp respond(socket) do
    case :gen_tcp.recv(socket, 0, 1000) do
      {:ok, :http_eoh} ->
        body = Hello.Greeting.text(Agent.get_and_update(:visits, &{&1 + 1, &1 + 1})) <> "\n"
        :gen_tcp.send(socket, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: #{byte_size(body)}\r\n\r\n#{body}")

      {:ok, _header} ->
        respond(socket)

      {:error, _} ->
        :ok
    end
  end
end
