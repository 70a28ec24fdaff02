defmodule Shop.Session do
  @moduledoc "A dynamic worker, of which /load starts several. It hibernates."
  use GenServer, restart: :temporary

  def start_link(user), do: GenServer.start_link(__MODULE__, user)

  def all do
    workers = DynamicSupervisor.which_children(Shop.Workers)
    Enum.sort(for {_, pid, _, [__MODULE__]} <- workers, do: GenServer.call(pid, :describe))
  end

  @impl true
  def init(user), do: {:ok, %{user: user}, :hibernate}

  @impl true
  def handle_call(:describe, _from, state), do: {:reply, "user #{state.user}", state, :hibernate}
end
