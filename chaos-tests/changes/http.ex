defmodule Shop.HTTP do
  @moduledoc "No change edits this module, and it has no Logger macro: its acceptor is a plain loop."

  def child_spec(_), do: %{id: __MODULE__, start: {__MODULE__, :start_link, []}}

  def start_link do
    options = [:binary, ip: {127, 0, 0, 1}, packet: :http_bin, active: false, reuseaddr: true, backlog: 128]
    {:ok, listener} = :gen_tcp.listen(String.to_integer(System.fetch_env!("PORT")), options)
    pid = :proc_lib.spawn_link(__MODULE__, :accept, [listener, "#{System.pid()}-#{System.os_time()}"])
    :ok = :gen_tcp.controlling_process(listener, pid)
    Process.register(spawn_link(__MODULE__, :collect, [[]]), :job_results)
    {:ok, pid}
  end

  def accept(listener, boot) do
    {:ok, socket} = :gen_tcp.accept(listener)
    pid = spawn(__MODULE__, :serve, [socket, boot])
    :gen_tcp.controlling_process(socket, pid)
    send(pid, :owner)
    accept(listener, boot)
  end

  def serve(socket, boot) do
    receive do: (:owner -> :ok)

    if path = path(socket, nil) do
      {status, body} = answer(path, boot)
      head = "HTTP/1.0 #{status}\r\nContent-Length: #{IO.iodata_length(body)}\r\nConnection: close\r\n\r\n"
      :gen_tcp.send(socket, [head, body])
    end

    :gen_tcp.close(socket)
  end

  def job, do: exit({:shutdown, IO.iodata_to_binary(Shop.Probe.slow())})

  # A job outlives its request, as one in a queue does.
  defp start_job do
    send(:job_results, :start)
    "started\n"
  end

  defp results do
    send(:job_results, {:take, self()})
    receive do: ({:results, all} -> all)
  end

  def collect(jobs) do
    receive do
      :start ->
        collect([spawn_monitor(__MODULE__, :job, []) | jobs])

      {:take, client} ->
        send(client, {:results, for({_, monitor} <- jobs, do: result(monitor))})
        collect([])
    end
  end

  defp result(monitor) do
    receive do
      {:DOWN, ^monitor, _, _, {:shutdown, lines}} -> lines
      {:DOWN, ^monitor, _, _, _} -> "job: crashed\n"
    end
  end

  # Reads the headers too, because closing a socket with unread data resets the connection.
  defp path(socket, path) do
    case :gen_tcp.recv(socket, 0, 10_000) do
      {:ok, {:http_request, _, {:abs_path, requested}, _}} -> path(socket, requested)
      {:ok, {:http_header, _, _, _, _}} -> path(socket, path)
      {:ok, :http_eoh} -> path
      _ -> nil
    end
  end

  defp answer(path, boot) do
    case path do
      "/health" -> {"200 OK", "ok\n"}
      "/vm" -> {"200 OK", [boot, "\n"]}
      "/load" -> {"200 OK", "#{Shop.Probe.load()}\n"}
      "/probe" -> {"200 OK", Shop.Probe.probe()}
      "/work" -> {"200 OK", "#{Shop.Probe.work()}\n"}
      "/slow" -> {"200 OK", Shop.Probe.slow()}
      "/job" -> {"200 OK", start_job()}
      "/results" -> {"200 OK", results()}
      _ -> {"404 Not Found", "not found\n"}
    end
  catch
    kind, reason -> {"500 Error", Exception.format(kind, reason, __STACKTRACE__)}
  end
end
