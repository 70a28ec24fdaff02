defmodule Shop.Probe do
  @moduledoc "What /load, /probe, /slow and /work do."
  @loaded [Shop.Basket, Shop.Wizard, Shop.Scores, Shop.Pricing, Shop.Blocklist, Shop.Tariff, Shop.Team, Shop.Memo] ++
            [Shop.Inbox, Shop.Import, Shop.Heartbeat, Shop.Tail, Shop.Relay, Shop.Report, :till_server, :sorting] ++
            [Shop.Visit, Shop.Parcel, Shop.Printer, Shop.Backlog, Shop.Stock, Shop.Voucher, Shop.Customer, Shop.Hooks] ++
            [Shop.Room, Shop.Terminal, Shop.Limits, Shop.Ranking, Shop.Tax, Shop.Invoice, Shop.Echo, Shop.Doorman] ++
            [Shop.Shifts, Shop.Crawler, Shop.Scanner]
  @others [Shop.Compiler, Shop.Login, Shop.Routes, Shop.Feeds, Shop.Retries, Shop.Sweeper, Shop.Zones, Shop.Manual] ++
            [Shop.Exporters, Shop.Formatter, Shop.Sizing, Shop.Access, Shop.Files, Shop.Poller] ++
            [Shop.Loyalty, Shop.Meters, Shop.Migrations, Shop.Carriers, Shop.Locales, Shop.Journal, Shop.Rooted] ++
            [Shop.Warmer, Shop.Uplink, Shop.Gateway, :turnstile]

  def load, do: Enum.each(@loaded, & &1.load())
  def work, do: Shop.Files.page()
  def probe, do: ["page: #{work()}\n" | for(module <- @loaded ++ @others, do: "#{inspect(module)}: #{inspect(attempt(module))}\n")]

  # Most probes change the state that they show.
  def slow do
    Process.sleep(100)
    "page: #{work()}\n"
  end

  defp attempt(module) do
    module.probe()
  catch
    kind, _ -> {:raised, kind}
  end
end
