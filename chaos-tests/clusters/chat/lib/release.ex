defmodule Chat.Release do
  def migrate do
    migrations = Path.wildcard(Path.join(:code.priv_dir(:chat), "repo/migrations/*"))
    File.cp!(List.last(migrations), Chat.Backend.table() <> ".new")
    File.rename!(Chat.Backend.table() <> ".new", Chat.Backend.table())
  end
end
