defmodule Oban do
  @moduledoc "A stand-in with one queue. Its producer has the name, the state and the signals of the real one, and retries at once."
  use GenServer

  @producer {:via, Registry, {Oban.Registry, {Oban, {:producer, "default"}}}}

  def children, do: [{Registry, keys: :unique, name: Oban.Registry}, {Task.Supervisor, name: Oban.Foreman}, Oban]
  def start_link(_), do: GenServer.start_link(__MODULE__, nil, name: @producer)
  def insert(worker, max_attempts), do: GenServer.call(@producer, {:insert, worker, max_attempts})
  def check, do: GenServer.call(@producer, :check)

  def init(_), do: {:ok, %{conf: %{shutdown_grace_period: 500}, meta: %{queue: "default", paused: false}, running: %{}, waiting: []}}

  def handle_call({:insert, worker, max_attempts}, _from, state) do
    {:reply, :ok, enqueue(state, %{worker: worker, attempt: 1, max_attempts: max_attempts, errors: []})}
  end

  def handle_call(:check, _from, state) do
    {:reply, {state.meta.paused, Map.new(state.running, fn {_, {_, %{job: job}}} -> {job.worker, job.attempt} end)}, state}
  end

  def handle_info({:notification, :signal, %{"action" => action, "queue" => "default"}}, state) do
    {:noreply, dispatch(put_in(state.meta.paused, action == "pause"))}
  end

  def handle_info({:DOWN, ref, :process, pid, reason}, state) do
    {{_pid, %{job: job}}, state} = pop_in(state.running[ref])
    error = %{"at" => DateTime.to_iso8601(DateTime.utc_now()), "error" => Exception.format({:EXIT, pid}, reason)}

    if reason == :shutdown or job.attempt >= job.max_attempts,
      do: {:noreply, state},
      else: {:noreply, enqueue(state, %{job | attempt: job.attempt + 1, errors: [error | job.errors]})}
  end

  def perform(job) do
    Module.concat([job.worker]).perform(job)
    :ok
  end

  defp enqueue(state, job), do: dispatch(%{state | waiting: [job | state.waiting]})

  defp dispatch(%{meta: %{paused: true}} = state), do: state

  defp dispatch(state) do
    started = Map.new(state.waiting, &start/1)
    %{state | running: Map.merge(state.running, started), waiting: []}
  end

  defp start(job) do
    task = Task.Supervisor.async_nolink(Oban.Foreman, __MODULE__, :perform, [job])
    {task.ref, {task.pid, %{job: job}}}
  end
end
