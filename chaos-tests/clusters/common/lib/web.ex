defmodule Web do
  @moduledoc "Serves the GET requests of a router."

  def child_spec(router), do: %{id: :web, start: {__MODULE__, :start_link, [router]}, type: :supervisor}

  def start_link(router) do
    {:ok, ip} = :inet.parse_address(String.to_charlist(System.get_env("LISTEN_IP", "127.0.0.1")))
    port = String.to_integer(System.get_env("PORT", "4000"))
    transport = %{socket_opts: [ip: ip, port: port]}
    protocol = %{env: %{dispatch: :cowboy_router.compile([{:_, [{:_, __MODULE__, router}]}])}}
    listener = :ranch.child_spec(:web, :ranch_tcp, transport, :cowboy_clear, protocol)
    Supervisor.start_link([listener], strategy: :one_for_one)
  end

  def init(request, router) do
    {status, body} = if request.path == "/vm", do: {200, System.pid()}, else: router.get(request.path)
    {:ok, :cowboy_req.reply(status, %{}, body, request), router}
  end
end
