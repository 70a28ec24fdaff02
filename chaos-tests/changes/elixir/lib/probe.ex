defmodule Shop.Probe do
  @moduledoc """
  What /load, /probe, /slow and /work do. No change edits this module, because requests hold its funs.
  No line shows a map: since OTP 26 the order of atom keys differs between VMs.
  """

  def load do
    Enum.each([:tea, :milk], &Shop.Cart.add/1)
    Shop.Stats.hit(3)
    Shop.Wishlist.add("kettle")
    Shop.Catalog.put(Shop.Product.new("tea", 4))
    Shop.Mailer.deliver(2)
    Shop.Shelf.put(1, 2)
    Shop.Visits.open("ann")
    Shop.Greeter.greet(5)
    for user <- ["ann", "bob", "eve"], do: {:ok, _} = DynamicSupervisor.start_child(Shop.Workers, {Shop.Session, user})
    for view <- [Shop.CounterLive, Shop.PagerLive], _ <- 1..3, do: Shop.Browser.click(view, "up")
    Application.put_env(:shop, :promotion, "spring")
    Application.put_env(:shop, :mode, :sale)
    :persistent_term.put(:shop_loaded, true)
  end

  def probe do
    for {name, feature} <- busy() ++ quiet(), do: "#{name}: #{inspect(attempt(feature), limit: :infinity)}\n"
  end

  def slow do
    for {name, feature} <- busy() do
      Process.sleep(4)
      "#{name}: #{inspect(attempt(feature), limit: :infinity)}\n"
    end
  end

  def work do
    for {_name, feature} <- busy(), do: feature.()

    if :persistent_term.get(:shop_loaded, false) do
      {"spring", :sale} = {Application.get_env(:shop, :promotion), Application.get_env(:shop, :mode)}
    end

    :ok
  end

  defp attempt(feature) do
    feature.()
  rescue
    error -> {:raised, error.__struct__}
  catch
    kind, _ -> {:raised, kind}
  end

  # These only read, so /work can run them at any time.
  defp busy do
    [
      "page.title": fn -> Shop.Page.title() end,
      "page.footer": fn -> Shop.Page.footer() end,
      "page.routes": fn -> Enum.map(["/", "/about"], &Shop.Router.route/1) end,
      "price.total": fn -> Shop.Price.total(40) end,
      "price.code": fn -> Shop.Price.code(7) end,
      "cart.summary": fn -> Shop.Cart.summary() end,
      "stats.report": fn -> Shop.Stats.report() end,
      "wishlist.items": fn -> Shop.Wishlist.items() end,
      "catalog.products": fn -> Enum.map(Shop.Catalog.all(), &Shop.Product.describe/1) end,
      "catalog.inspected": fn -> Enum.map(Shop.Catalog.all(), &inspect/1) end,
      "label.integer": fn -> Shop.Label.label(3) end,
      "settings.region": fn -> Shop.Settings.region() end,
      "checkout.held_fun": fn -> Shop.Checkout.run(100) end,
      "rules.label": fn -> Shop.Rules.label() end,
      countries: fn -> Shop.Countries.all() end,
      "notice.text": fn -> Shop.Notice.text() end,
      "queue.limits": fn -> Shop.Queue.limits() end,
      "reporter.names": fn -> MiniWeb.Reporter.names() end,
      "html.escape": fn -> MiniWeb.HTML.escape("<b>") end,
      "asset.path": fn -> Shop.Endpoint.static_path("app.css") end,
      "view.counter": fn -> Shop.Browser.render(Shop.CounterLive) end,
      "env.configured": fn -> for key <- [:currency, :pool_size, :mode], do: Application.fetch_env!(:shop, key) end,
      "env.set_at_start": fn -> Application.fetch_env!(:shop, :opened_by) end
    ]
  end

  # These update state and undo it, raise in some versions, or need a process that is idle during the upgrade.
  defp quiet do
    [
      "cart.update": fn -> between(Shop.Cart.add(:jam), Shop.Cart.summary(), Shop.Cart.remove(:jam)) end,
      "stats.update": fn -> between(Shop.Stats.hit(1), Shop.Stats.report(), Shop.Stats.hit(-1)) end,
      "wishlist.update": fn -> between(Shop.Wishlist.add("cup"), Shop.Wishlist.items(), Shop.Wishlist.remove("cup")) end,
      "label.atom": fn -> Enum.map([:tea], &Shop.Label.label/1) end,
      "label.string": fn -> Shop.Label.label("tea") end,
      "label.product": fn -> Enum.map([Shop.Product.new("jam", 2)], &Shop.Label.label/1) end,
      "product.to_string": fn -> Enum.join([Shop.Product.new("jam", 2)]) end,
      "quote.text": fn -> Shop.Quote.text(30) end,
      "rules.new_fun": fn -> Shop.Rules.discount().(100) end,
      "mailer.sent": fn -> Shop.Mailer.deliver(0) end,
      "watch.unexpected": fn -> Shop.Watch.report() end,
      "greeter.greeting": fn -> elem(Shop.Greeter.greet(0), 0) end,
      "greeter.count": fn -> elem(Shop.Greeter.greet(0), 1) end,
      sessions: fn -> Shop.Session.all() end,
      "export.run": fn -> Shop.Export.run() end,
      "legacy.loaded": fn -> :erlang.module_loaded(Shop.Legacy) end,
      "asset.content": fn -> File.read(Application.app_dir(:shop, ["priv/static", Shop.Endpoint.static_path("app.css")])) end,
      "view.counter.update": fn -> click_and_undo(Shop.CounterLive) end,
      "view.pager": fn -> Shop.Browser.render(Shop.PagerLive) end,
      "view.pager.update": fn -> click_and_undo(Shop.PagerLive) end,
      "desk.seats": fn -> Shop.Desk.seats(:front_desk) end,
      warmer: fn -> :persistent_term.get(:shop_warm) end,
      "shelf.row": fn -> Shop.Shelf.get(1) end,
      "shelf.size": fn -> GenServer.call(Shop.Shelf, :size) end,
      "shelf.terms": fn -> GenServer.call(Shop.Shelf, :terms) end,
      visit: fn -> Shop.Visits.describe() end,
      "env.included": fn -> Application.get_env(:shop, :limit) end,
      "runtime_tools.started": fn -> List.keymember?(Application.started_applications(), :runtime_tools, 0) end,
      "children.cache": fn -> children(:cache) end,
      "children.top": fn -> children(Shop.Supervisor) end,
      "children.office": fn -> children(Shop.Office) end,
      "children.endpoint": fn -> children(Shop.Endpoint) end,
      "env.set_by_load": fn -> Application.get_env(:shop, :promotion) end
    ]
  end

  defp between(_update, shown, _undo), do: shown

  defp click_and_undo(view) do
    page = Shop.Browser.click(view, "up")
    Shop.Browser.click(view, "down")
    page
  end

  defp children(supervisor) do
    Enum.sort(for {id, pid, _, _} when is_pid(pid) <- Supervisor.which_children(supervisor), do: id)
  end
end
