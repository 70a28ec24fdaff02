defmodule Shop.Endpoint do
  @moduledoc "Has the callbacks that `use Phoenix.Endpoint` generates."

  def child_spec(options), do: %{id: __MODULE__, start: {__MODULE__, :start_link, [options]}, type: :supervisor}
  def start_link(_options), do: MiniWeb.Endpoint.Supervisor.start_link(:shop, __MODULE__)
  def config_change(_changed, _removed), do: MiniWeb.Endpoint.Supervisor.config_change(:shop, __MODULE__)
  def static_path(name), do: MiniWeb.Endpoint.Supervisor.static_path(__MODULE__, name)

  def __sockets__, do: [{"/live", Shop.LiveSocket, []}]
end
