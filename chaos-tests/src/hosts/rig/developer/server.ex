defmodule Hello.Server do
  @moduledoc "Replaces the server of `chaos-tests/hello` with one that answers the load client."
  use Task, restart: :permanent

  def start_link(_) do
    exit_if_broken()
    port = String.to_integer(System.fetch_env!("PORT"))
    options = [:binary, packet: :http_bin, active: false, reuseaddr: true, backlog: 128]
    {:ok, listener} = :gen_tcp.listen(port, options)
    boot = System.os_time()
    Task.start_link(fn -> accept(listener, boot) end)
  end

  # The first release that finds this file cannot start while it exists, and adds a line at each attempt. Its root
  # identifies it. Calling Hello.Greeting here would make every change to that module need a restart.
  defp exit_if_broken do
    {file, line} = {"/var/lib/relupd-app/hello/broken", System.fetch_env!("RELEASE_ROOT") <> "\n"}

    with {:ok, text} <- File.read(file), true <- text == "" or String.starts_with?(text, line) do
      File.write!(file, line, [:append])
      raise "this release cannot read its data"
    end
  end

  defp accept(listener, boot) do
    {:ok, socket} = :gen_tcp.accept(listener)
    :gen_tcp.controlling_process(socket, spawn(fn -> serve(socket, boot, nil) end))
    accept(listener, boot)
  end

  defp serve(socket, boot, path) do
    case :gen_tcp.recv(socket, 0) do
      {:ok, {:http_request, _method, {:abs_path, path}, _version}} -> serve(socket, boot, path)
      {:ok, :http_eoh} -> respond(socket, boot, path)
      {:ok, _header} -> serve(socket, boot, path)
      {:error, _closed} -> :gen_tcp.close(socket)
    end
  end

  defp respond(socket, _boot, "/endless") do
    :gen_tcp.send(socket, "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nunfinished")
    Process.sleep(:infinity)
  end

  defp respond(socket, boot, path) do
    count = if path == "/bump", do: Agent.get_and_update(:visits, &{&1 + 1, &1 + 1}, :infinity), else: 0
    {version, password} = {Hello.Greeting.release(), System.get_env("PASSWORD")}
    body = ~s({"count":#{count},"version":"#{version}","boot":"#{boot}","password":"#{password}"})
    head = "HTTP/1.1 200 OK\r\ncontent-length: #{byte_size(body)}\r\nconnection: close\r\n\r\n"
    :gen_tcp.send(socket, [head, body])
    :gen_tcp.close(socket)
  end
end
