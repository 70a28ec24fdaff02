defmodule Ledger.Scheduler do
  @moduledoc "Runs once in the cluster. SCHEDULER says what a node does that finds it running elsewhere."
  use Task, restart: :transient

  def start_link(_) do
    if mode = System.get_env("SCHEDULER"), do: Task.start_link(__MODULE__, :run, [mode]), else: :ignore
  end

  def run(mode) do
    :global.sync()

    case {:global.register_name(:scheduler, self()), mode} do
      {:yes, _} -> Process.sleep(:infinity)
      {:no, "gives-up"} -> :ok
      {:no, "takes-over"} -> Process.sleep(200) && run(mode)
    end
  end
end
