defmodule Hello.Server do
  @moduledoc """
  A small web server. `/` greets, `/stream` keeps greeting on one connection, and `/bump` counts a visit.
  """
  use Task, restart: :permanent

  def start_link(_) do
    {:ok, ip} = :inet.parse_address(String.to_charlist(System.fetch_env!("ADDRESS")))
    port = String.to_integer(System.fetch_env!("PORT"))
    options = [ip: ip, packet: :http_bin, active: false, reuseaddr: true, backlog: 128]
    {:ok, listener} = :gen_tcp.listen(port, options)
    Task.start_link(fn -> accept(listener) end)
  end

  defp accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener)
    spawn(fn -> serve(socket, nil) end)
    accept(listener)
  end

  defp serve(socket, path) do
    case :gen_tcp.recv(socket, 0) do
      {:ok, {:http_request, _method, {:abs_path, path}, _version}} -> serve(socket, path)
      {:ok, {:http_header, _, _, _, _}} -> serve(socket, path)
      {:ok, :http_eoh} -> respond(socket, path)
      _closed_or_malformed -> :gen_tcp.close(socket)
    end
  end

  defp respond(socket, "/stream") do
    :gen_tcp.send(socket, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n")
    stream(socket)
  end

  defp respond(socket, path) do
    {status, body} = page(path)
    head = "HTTP/1.1 #{status}\r\ncontent-length: #{byte_size(body)}\r\nconnection: close\r\n\r\n"
    :gen_tcp.send(socket, [head, body])
    :gen_tcp.close(socket)
  end

  # Each line has a process of its own. One that stayed in the greeting's code could keep an old value, and cause a restart.
  defp stream(socket) do
    spawn(fn -> :gen_tcp.send(socket, greeting()) end)

    case :gen_tcp.recv(socket, 0, 250) do
      {:error, :timeout} -> stream(socket)
      _closed -> :gen_tcp.close(socket)
    end
  end

  defp page(path) do
    greeting = greeting()
    {"200 OK", if(path == "/bump", do: bump(), else: greeting)}
  rescue
    error -> {"500 Internal Server Error", Exception.message(error) <> "\n"}
  end

  defp greeting, do: "#{Hello.Greeting.text()}! Visits so far: #{Hello.Visits.count()}\n"

  # The load client finds restarts and lost counts in these fields.
  defp bump do
    version = Application.spec(:hello, :vsn)
    ~s({"count":#{Hello.Visits.add()},"version":"#{version}","boot":"#{System.pid()}"}\n)
  end
end
