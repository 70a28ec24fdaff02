defmodule MiniLive.Repo do
  @moduledoc "Waits with a fun or deep in its own code, as a database library does."

  def transaction(fun) do
    Process.sleep(100)
    {:ok, fun.()}
  end

  def query(0), do: Process.sleep(100)
  def query(depth), do: {checkout(depth - 1)}

  defp checkout(depth), do: [query(depth)]
end

defmodule MiniLive.Guard do
  @moduledoc "Calls the policy module that it is given."
  def permit?(policy, user), do: policy.authorize(user) == :ok
end

defmodule MiniLive.Tracing do
  @moduledoc "Lists an application's modules at boot, as OpenTelemetry does."

  def setup(application) do
    {:ok, [_ | _]} = :application.get_key(application, :modules)
    :ok
  end
end
