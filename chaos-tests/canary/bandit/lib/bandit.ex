defmodule Bandit.HTTPError do
  defexception message: "cannot parse the request", plug_status: 400
end

defmodule Bandit do
  @moduledoc """
  An HTTP/1.1 server. It catches an exception in a request, and logs it. For a request with the header `x-bandit: 1.5`,
  it logs only text, as that version does.
  """
  require Logger

  def child_spec({plug, port, options}), do: %{id: port, start: {__MODULE__, :start_link, [plug, port, options]}}

  def start_link(plug, port, options) do
    {:ok, listener} = :gen_tcp.listen(port, [:binary, packet: :http_bin, active: false, backlog: 512] ++ options)
    pid = spawn_link(__MODULE__, :accept, [listener, plug])
    :ok = :gen_tcp.controlling_process(listener, pid)
    {:ok, pid}
  end

  def accept(listener, plug) do
    {:ok, socket} = :gen_tcp.accept(listener)
    :gen_tcp.controlling_process(socket, spawn(__MODULE__, :serve, [socket, plug]))
    accept(listener, plug)
  end

  def serve(socket, plug) do
    case read(socket, %Plug.Conn{req_headers: [], remote_ip: {127, 0, 0, 1}}) do
      :closed ->
        :gen_tcp.close(socket)

      conn ->
        {status, body} = respond(conn, plug)
        :gen_tcp.send(socket, ["HTTP/1.1 #{status} -\r\ncontent-length: #{byte_size(body)}\r\n\r\n", body])
        if {"connection", "close"} in conn.req_headers, do: :gen_tcp.close(socket), else: serve(socket, plug)
    end
  end

  defp read(socket, conn) do
    case :gen_tcp.recv(socket, 0) do
      {:ok, {:http_request, _, {:abs_path, path}, _}} -> read(socket, %{conn | request_path: path, path_info: String.split(path, "/", trim: true)})
      {:ok, {:http_header, _, _, name, value}} -> read(socket, update_in(conn.req_headers, &[{String.downcase(name), value} | &1]))
      {:ok, :http_eoh} -> conn
      {:ok, _unparsable} -> read(socket, conn)
      {:error, _} -> :closed
    end
  end

  defp respond(%{request_path: nil}, plug) do
    stop(start(%{plug: {plug, []}}), %{error: "cannot parse the request"})
    Logger.error("cannot parse the request", domain: [:bandit], crash_reason: {%Bandit.HTTPError{}, []})
    {400, ""}
  end

  defp respond(conn, plug) do
    {_began, metadata} = span = start(%{conn: conn, plug: {plug, []}})

    try do
      {status, _body} = response = plug.call(conn)
      stop(span, %{conn: %{conn | status: status}})
      response
    catch
      kind, reason ->
        reason = Exception.normalize(kind, reason, __STACKTRACE__)
        # Bandit reports an error as an exit.
        failure = %{kind: if(kind == :error, do: :exit, else: kind), exception: reason, stacktrace: __STACKTRACE__}
        :telemetry.execute([:bandit, :request, :exception], %{monotonic_time: System.monotonic_time()}, Map.merge(metadata, failure))
        crash_reason = {if(kind == :throw, do: {:nocatch, reason}, else: reason), __STACKTRACE__}
        details = if {"x-bandit", "1.5"} in conn.req_headers, do: [], else: [domain: [:bandit], crash_reason: crash_reason, conn: conn]
        # Bandit logs a 4xx too, if it is configured to.
        Logger.error(Exception.format(kind, reason, __STACKTRACE__), details)
        {Plug.Exception.status(reason), ""}
    end
  end

  defp start(metadata) do
    {began, metadata} = {System.monotonic_time(), Map.put(metadata, :telemetry_span_context, make_ref())}
    :telemetry.execute([:bandit, :request, :start], %{monotonic_time: began}, metadata)
    {began, metadata}
  end

  defp stop({began, metadata}, more) do
    now = System.monotonic_time()
    :telemetry.execute([:bandit, :request, :stop], %{monotonic_time: now, duration: now - began}, Map.merge(metadata, more))
  end
end
