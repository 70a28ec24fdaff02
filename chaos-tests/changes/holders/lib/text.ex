defmodule Shop.Text do
  def title(text), do: text |> String.split(" ") |> Enum.map_join(" ", &String.capitalize/1)
  def slug(text), do: text |> String.downcase() |> String.replace(" ", "-")
  def shorten(text), do: if(String.length(text) > 9, do: String.slice(text, 0, 8) <> "...", else: text)
  def plural(1, noun), do: "one " <> noun
  def plural(count, noun), do: Enum.join([count, noun], " ") <> "s"
  def stars(rating), do: String.duplicate("*", rating) <> String.duplicate(".", max(0, 5 - rating))
  def money(cents), do: Enum.join([div(cents, 100), ".", pad(rem(cents, 100)), " ", Shop.Settings.get(:currency)])
  def date(day), do: Enum.join([day.year, pad(day.month), pad(day.day)], "/")
  def tag(name, content), do: Enum.join(["<", name, ">", content, "</", name, ">"])
  def link(text, path), do: Enum.join(["<a href=", path, ">", text, "</a>"])
  def mask(card), do: String.duplicate("x", 4) <> String.slice(card, 12, 4)
  defp pad(number), do: String.pad_leading(Integer.to_string(number), 2, "0")
end
