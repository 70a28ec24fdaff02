defmodule Chat.Profiles do
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, nil, name: __MODULE__)
  def init(nil), do: {:ok, ""}
  def handle_cast(user, _name), do: {:noreply, Chat.User.name(user)}
end
