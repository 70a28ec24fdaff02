defmodule Shop.Actions do
  @moduledoc "Requests that leave something behind."
  def limit, do: DynamicSupervisor.start_child(Shop.Workers, {Shop.Limiter, 100})
  def hit, do: Shop.Counts.note(:hits, 1, 5)
  def follow, do: Shop.Poller.watch(%Shop.Feed{})
  def report, do: Shop.Jobs.run(Module.concat(Shop, "Report"))
  def rate, do: Shop.Jobs.map(:points, &Shop.Rules.points/1)
  def reward, do: Shop.Jobs.writer(:bonus).(Shop.Rules.bonus())
  def label, do: :ets.insert(:labels, {:badges, Enum.join([%Shop.Badge{}])})
  def decorate, do: Application.put_env(:shop, :theme, Shop.Rules.theme())
  def advertise, do: :persistent_term.put({:shop, :motto}, Shop.Rules.motto())
  def meter, do: Process.register(spawn(Shop.Meter, :loop, [Shop.Rules.quota()]), Shop.Meter)

  def buy(sku) do
    text = Shop.Text.title(sku)
    Shop.Lines.add(sku)
    "Added " <> text
  end
end

defmodule Shop.Meter do
  def read do
    send(__MODULE__, {:read, self()})
    receive do: ({:quota, quota} -> quota), after: (1000 -> :silent)
  end

  def loop(quota) do
    receive do: ({:read, client} -> send(client, {:quota, quota}))
    loop(quota)
  end
end
