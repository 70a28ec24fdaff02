defmodule Shop.Probe do
  @moduledoc "What /load, /probe, /slow and /work do."
  alias Shop.{Actions, Pages}

  def load, do: Enum.each(actions(), &attempt/1)
  def probe, do: for({name, feature} <- features(), do: line(name, attempt(feature)))
  def work, do: elem(Pages.home(), 0)

  def slow do
    Process.sleep(100)
    line(:others, {Pages.missing("/x"), Pages.old("/tea")})
  end

  # Since OTP 26, the order of a map's keys differs between VMs.
  defp line(name, value), do: "#{name}: #{inspect(value, limit: :infinity, custom_options: [sort_maps: true])}\n"

  defp attempt(feature) do
    feature.()
  catch
    kind, _ -> {:raised, kind}
  end

  # Each stands for one request.
  defp actions do
    [
      fn -> Shop.Client.connect() end,
      fn -> Shop.Digest.schedule() end,
      fn -> Shop.Blocklist.blocked?("guest") end,
      fn -> Shop.Places.put(1, 52, 13) end,
      fn -> Shop.Passes.issue("guest") end,
      fn -> Shop.Passes.issue!("visitor") end,
      fn -> Shop.Settings.get(:currency) end,
      fn -> Shop.Desk.join("guest") end,
      fn -> Shop.Desk.process() end,
      fn -> Shop.Desk.delegate() end,
      fn -> Shop.Relay.run(Shop.Lines) end,
      fn -> Shop.Ticker.start() end,
      fn -> Actions.buy("tea") end,
      fn -> Actions.limit() end,
      fn -> Actions.hit() end,
      fn -> Actions.follow() end,
      fn -> Actions.report() end,
      fn -> Actions.rate() end,
      fn -> Actions.reward() end,
      fn -> Actions.label() end,
      fn -> Actions.decorate() end,
      fn -> Actions.advertise() end,
      fn -> Actions.meter() end
    ]
  end

  defp features do
    [
      blocked: fn -> Enum.map(["spammer", "troll"], &Shop.Blocklist.blocked?/1) end,
      topics: fn -> Shop.Client.topics() end,
      digest: fn -> Shop.Digest.hours_left() end,
      limit: fn -> Shop.Limiter.limit() end,
      lines: fn -> Shop.Lines.counts() end,
      feed: fn -> Shop.Poller.fields() end,
      rate: fn -> Shop.Rates.get() end,
      hits: fn -> Shop.Counts.count(:hits, 1) end,
      place: fn -> Shop.Places.latitude(1) end,
      rows: fn -> for table <- [:labels, :passes, :results], do: Enum.sort(:ets.tab2list(table)) end,
      theme: fn -> Application.get_env(:shop, :theme) end,
      motto: fn -> :persistent_term.get({:shop, :motto}) end,
      quota: fn -> Shop.Meter.read() end,
      seats: fn -> Shop.Seats.taken() end,
      home: fn -> Pages.home() end,
      list: fn -> Enum.map([1, 2], &Pages.list/1) end,
      search: fn -> Enum.map(["tea", "mug"], &Pages.search/1) end,
      cart: fn -> Pages.cart() end,
      fare: fn -> Pages.fare() end,
      payment: fn -> Pages.payment("1111222233334444") end,
      others: fn -> {Pages.missing("/x"), Pages.old("/tea")} end,
      checkout: fn -> Enum.zip_with(["SPRING", "WELCOME", ""], ["DE", "FR", "US"], &Pages.checkout/2) end,
      forms: fn -> Enum.zip_with(["a", "a@b", "A@b"], ["1", "1", "12345"], &Shop.Checkout.validate/2) end
    ]
  end
end
