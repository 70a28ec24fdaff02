defmodule Notes do
  @moduledoc "Keeps rows in memory on every node. A node copies them some seconds after it starts."
  use Application

  def start(_type, _args) do
    if Notes.Router.broken_on() == node(), do: raise("this release cannot boot here")
    Supervisor.start_link([{Task, &Notes.join/0}, {Web, Notes.Router}], strategy: :one_for_one)
  end

  def join do
    Process.sleep(8000)
    {:ok, _} = :mnesia.change_config(:extra_db_nodes, Node.list())
    :mnesia.create_table(:note, ram_copies: [node()])
    :mnesia.add_table_copy(:note, node(), :ram_copies)
    :ok = :mnesia.wait_for_tables([:note], 30_000)
    :persistent_term.put(:caught_up, true)
  end
end
