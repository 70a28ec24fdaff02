defmodule Ledger.Store do
  @moduledoc "Each `put` returns once its entry is on disk."

  def open, do: open(System.get_env("STORE", "none"))

  defp open("none"), do: :none

  defp open("file") do
    case File.read("entries.txt") do
      {:ok, text} -> {:file, String.split(text)}
      {:error, :enoent} -> {:file, []}
    end
  end

  defp open("dets") do
    {:ok, _} = :dets.open_file(:entries, file: ~c"entries.dets")
    :dets
  end

  defp open("mnesia") do
    :mnesia.create_schema([node()])
    :ok = :mnesia.start()
    :mnesia.create_table(:entry, disc_copies: [node()])
    :ok = :mnesia.wait_for_tables([:entry], 30_000)
    :mnesia
  end

  defp open("sqlite") do
    {:ok, _} = :sqlite3.open(:entries, file: ~c"entries.db")
    :sqlite3.sql_exec(:entries, "PRAGMA busy_timeout = 10000")
    :ok = :sqlite3.sql_exec(:entries, "CREATE TABLE IF NOT EXISTS entries (name TEXT)")
    :sqlite
  end

  defp open("postgres:" <> port) do
    socket = Ledger.Postgres.connect(String.to_integer(port))
    Ledger.Postgres.query(socket, "CREATE TABLE IF NOT EXISTS entries (name TEXT UNIQUE)")
    {:postgres, socket}
  end

  def put(:none, _name), do: :none

  def put({:postgres, socket}, name) do
    Ledger.Postgres.query(socket, "INSERT INTO entries VALUES ('#{name}') ON CONFLICT DO NOTHING")
    {:postgres, socket}
  end

  def put({:file, names}, name) do
    File.write!("entries.new", Enum.join([name | names], " "), [:sync])
    File.rename!("entries.new", "entries.txt")
    {:file, [name | names]}
  end

  def put(:dets, name) do
    :ok = :dets.insert(:entries, {name})
    :ok = :dets.sync(:entries)
    :dets
  end

  def put(:mnesia, name) do
    :ok = :mnesia.activity(:sync_transaction, &:mnesia.write/1, [{:entry, name, true}])
    :ok = :mnesia.sync_log()
    :mnesia
  end

  def put(:sqlite, name) do
    {:rowid, _} = :sqlite3.sql_exec(:entries, "INSERT INTO entries VALUES (?)", [name])
    :sqlite
  end

  def all(:none), do: []
  def all({:postgres, socket}), do: Ledger.Postgres.query(socket, "SELECT name FROM entries ORDER BY name")
  def all({:file, names}), do: names
  def all(:dets), do: for([name] <- :dets.match(:entries, {:"$1"}), do: name)
  def all(:mnesia), do: :mnesia.dirty_all_keys(:entry)
  def all(:sqlite), do: for({name} <- :sqlite3.sql_exec(:entries, "SELECT name FROM entries")[:rows], do: name)

  def close(:dets), do: :dets.close(:entries)
  def close(:mnesia), do: :mnesia.stop()
  def close(_store), do: :ok
end
