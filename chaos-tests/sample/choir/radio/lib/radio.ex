defmodule Radio do
  @moduledoc "Broadcasts rising numbers to every node that it knows of. It connects to nobody."
  use Application

  def start(_type, _arguments) do
    shared = for module <- [:choir_ear, :choir_http], do: %{id: module, start: {module, :start_link, []}}
    Supervisor.start_link(shared ++ [{Task, fn -> broadcast(1) end}], strategy: :one_for_one)
  end

  defp broadcast(number) do
    for node <- Node.list([:this, :visible]), do: send({:choir_ear, node}, {:note, self(), number})
    Process.sleep(Application.fetch_env!(:radio, :pause))
    broadcast(number + 1)
  end
end
