defmodule Shop.Probe do
  @moduledoc "What /load, /probe, /slow and /work do."

  # A call whose result is discarded may be a check, which would make each step depend on those before it.
  def load do
    Enum.count([
      Shop.Scale.tare(Shop.Parcel.box()),
      Shop.Feed.connect(),
      send(Shop.Feed, :idle),
      Shop.Themes.announce(),
      Oban.insert("Shop.Export", 20),
      Oban.insert("Shop.Invoice", 1),
      Shop.Themes.show(:preview),
      Shop.FirstRequest.prepare(),
      Shop.FirstRequest.finish()
    ])
  end

  def work, do: :ok
  def slow, do: "paused: false\n"

  def probe do
    # A job that has just started has yet to write its file.
    Process.sleep(200)
    {paused, attempts} = Oban.check()

    for {name, value} <- [
          paused: paused,
          jobs: Enum.sort(Map.keys(attempts)),
          export: Shop.Tool.output("export"),
          invoice: Shop.Tool.output("invoice"),
          label: Shop.Label.print(7),
          startup: Shop.Startup.get(),
          feed: Shop.Feed.get(),
          weight: Shop.Scale.weigh(Shop.Parcel.full()),
          metrics: System.get_env("SHOP_METRICS"),
          carrier: Shop.Carrier.pick(),
          theme: Shop.Themes.show(:preview),
          names: :global.registered_names()
        ],
        do: "#{name}: #{inspect(value)}\n"
  end
end
