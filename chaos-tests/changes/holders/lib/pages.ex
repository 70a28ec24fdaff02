defmodule Shop.Pages do
  @moduledoc "Requests that only read."
  import Shop.Text
  alias Shop.{Catalog, Checkout}

  def home, do: page("Welcome", Enum.map(Catalog.best(), &card/1))
  def list(number), do: page("Products", Enum.map(Catalog.page(number), &card/1))
  def search(word), do: page("Search", [plural(length(Catalog.search(word)), "result")])
  def cart, do: page("Cart", [plural(Enum.sum(Shop.Lines.counts()), "item"), link("Pay", "/checkout")])
  def fare, do: page("Courier", ["From", money(Shop.Fares.get() * 3)])
  def payment(card), do: page("Payment", [mask(card), Checkout.installments(3900)])
  def missing(path), do: {:not_found, [status: 404, body: "No page at " <> path]}
  def old(path), do: {:redirect, [status: 301, location: "/shop" <> path]}

  def checkout(code, country) do
    rows = for {name, cents} <- Checkout.totals(Catalog.all(), code, country), do: {name, money(cents)}
    page("Checkout", [rows, "Arrives", date(Checkout.delivery(Date.new!(2024, 3, 1), country))])
  end

  defp page(heading, body), do: {:html, [status: 200, max_age: 60, title: header(heading), body: body]}
  defp header(heading), do: tag("h1", Enum.join([heading, Shop.Settings.get(:name)], " | "))

  defp card(product) do
    text = shorten(title(product.name))
    path = "/products/" <> slug(product.name)
    [link(text, path), money(product.cents), stars(product.rating), Catalog.availability(product)]
  end
end
