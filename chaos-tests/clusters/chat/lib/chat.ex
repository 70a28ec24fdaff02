defmodule Chat do
  @moduledoc "An app whose nodes exchange messages through `pg`, and call each other."
  use Application

  def start(_type, _args) do
    children = [
      %{id: :pg, start: {:pg, :start_link, []}},
      # The supervisor of the rooms gives up after a few crashes, which stops the VM. That of the feeds never does.
      listeners(:rooms, 3),
      listeners(:feeds, 100_000),
      %{id: :stock, start: {Agent, :start_link, [Map, :new, [], [name: :stock]]}},
      %{id: :topic, start: {Agent, :start_link, [String, :trim, ["welcome"], [name: :topic]]}},
      Chat.Profiles,
      {Web, Chat.Router}
    ]

    Supervisor.start_link(children, strategy: :one_for_one, name: Chat.Supervisor)
  end

  def any_node, do: Enum.random([node() | Node.list()])

  defp listeners(group, max_restarts) do
    children = for id <- 1..3, do: Supervisor.child_spec({Chat.Listener, group}, id: id)
    options = [strategy: :one_for_one, max_restarts: max_restarts]
    %{id: group, start: {Supervisor, :start_link, [children, options]}, type: :supervisor}
  end
end
