defmodule Notes.Router do
  def get("/health"), do: if(:persistent_term.get(:caught_up, false), do: {200, "ok"}, else: {503, "copying"})
  def get("/"), do: {200, "Edition 0"}
  def get("/rows"), do: {200, Integer.to_string(:mnesia.table_info(:note, :size))}

  def get("/put") do
    :ok = :mnesia.activity(:sync_transaction, &:mnesia.write/1, [{:note, {node(), System.os_time()}, "text"}])
    {200, "stored"}
  end

  def broken_on, do: nil
end
