defmodule Hello.Application do
  use Application

  @impl true
  def start(_type, _args) do
    visits = %{id: :visits, start: {Agent, :start_link, [Kernel, :abs, [0], [name: :visits]]}}
    Supervisor.start_link([visits, Hello.Server], strategy: :one_for_one)
  end
end
