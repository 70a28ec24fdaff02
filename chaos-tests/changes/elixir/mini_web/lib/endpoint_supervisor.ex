defmodule MiniWeb.Endpoint.Supervisor do
  @moduledoc "Stands in for Phoenix.Endpoint.Supervisor: starts an endpoint's sockets and caches its asset manifest."
  use Supervisor

  def start_link(app, endpoint), do: Supervisor.start_link(__MODULE__, {app, endpoint}, name: endpoint)

  def config_change(app, endpoint), do: warm_up(app, endpoint)

  def static_path(endpoint, name), do: :ets.lookup_element(endpoint, name, 2)

  @impl true
  def init({app, endpoint}) do
    :ets.new(endpoint, [:named_table, :public])
    warm_up(app, endpoint)

    sockets =
      for {_path, socket, _options} <- endpoint.__sockets__() do
        Supervisor.child_spec({DynamicSupervisor, name: socket, strategy: :one_for_one}, id: socket)
      end

    Supervisor.init(sockets, strategy: :one_for_one)
  end

  # The manifest is too simple to need a JSON parser.
  defp warm_up(app, endpoint) do
    path = Application.fetch_env!(app, endpoint)[:cache_static_manifest]
    text = File.read!(Application.app_dir(app, path))
    ["latest" | names] = String.split(text, ["{", "}", "\"", ":", ",", " ", "\n"], trim: true)
    :ets.insert(endpoint, for([name, digested] <- Enum.chunk_every(names, 2), do: {name, digested}))
    :ok
  end
end
