defmodule Shop.Collector do
  @moduledoc "Lets the tests use the collector in a VM that relupd does not manage, and flood the log."
  require Logger

  def run(["sample", platform]) do
    for name <- ~w(sys crashes jobs events origin collector), not :erlang.module_loaded(:"relupd_#{name}") do
      {:module, _} = :code.load_abs(~c"#{System.fetch_env!("COLLECTOR")}/relupd_#{name}")
    end

    sample = apply(:relupd_collector, :sample, [Enum.map(String.split(platform, ","), &String.to_atom/1)])
    Enum.join(:binary.bin_to_list(:erlang.term_to_binary(sample)), ",")
  end

  # Loads the checkout of the release that lies next to this one, as a hot upgrade would.
  def run(["load", version]) do
    apply(:relupd_collector, :installing, [])
    {:module, _} = :code.load_abs(~c"#{System.fetch_env!("RELEASE_ROOT")}/../#{version}/lib/shop-1.0.0/ebin/Elixir.Shop.Checkout")
    "loaded"
  end

  def run(["booted"]), do: inspect(apply(:relupd_collector, :booted, []))
  def run(["sessions"]), do: inspect(DynamicSupervisor.count_children(Shop.Sessions).active)

  def run(["remove"]) do
    for id <- [:relupd_collector, :relupd_events], do: :telemetry.detach(id)
    inspect(:logger.remove_primary_filter(:relupd_collector))
  end

  def run(["kill"]), do: inspect(Process.exit(Process.whereis(:relupd_collector), :kill))

  # Each event is a crash with a signature of its own. No handler formats them, so only the collector does any work.
  def run(["storm", events]) do
    for id <- :logger.get_handler_ids(), do: :logger.set_handler_config(id, :level, :none)
    log = &Logger.error("storm", crash_reason: {:storm, [{Shop.Collector, :run, rem(&1, 250), []}, {Shop.Router, :call, div(&1, 250), []}]})
    {micros, _} = :timer.tc(fn -> Enum.each(1..String.to_integer(events), log) end)
    {_, queue} = Process.info(Process.whereis(:relupd_collector), :message_queue_len)
    "#{micros} #{:ets.info(:relupd_collector, :size)} #{queue}"
  end
end
