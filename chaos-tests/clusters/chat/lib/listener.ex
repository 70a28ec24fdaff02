defmodule Chat.Listener do
  use GenServer

  def start_link(group), do: GenServer.start_link(__MODULE__, group)

  def init(group) do
    :ok = :pg.join(group, self())
    {:ok, 0}
  end

  def handle_info(message, bytes), do: {:noreply, bytes + Chat.Message.size(message)}
end
