defmodule Chat.User do
  require Record
  Record.defrecord(:user, name: "")

  def save(name), do: GenServer.cast({Chat.Profiles, Chat.any_node()}, user(name: name))
  def name(user(name: name)), do: name
end
