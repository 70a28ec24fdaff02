defmodule Tally do
  @moduledoc "A counter that Ra replicates. A node is only healthy while it has a leader."
  use Application

  def start(_type, _args) do
    {:ok, _} = :ra.start_in(~c"data")
    members = for name <- ~w(n1 n2 n3), do: {:tally, :"tally@#{name}"}

    with {:error, _} <- :ra.restart_server(:default, member()) do
      :ok = :ra.start_server(:default, "tally", member(), {:module, Tally.Machine, %{}}, members)
    end

    Supervisor.start_link([{Task, &Tally.elect/0}, {Web, Tally.Router}], strategy: :one_for_one)
  end

  def member, do: {:tally, node()}

  def elect do
    with {:timeout, _} <- :ra.members(member(), 2000 + :rand.uniform(2000)) do
      :ra.trigger_election(member())
      elect()
    end
  end
end

defmodule Tally.Machine do
  def init(_), do: 0
  def apply(_, :add, count), do: {count + 1, count + 1}
end
