defmodule Shop.Feed do
  defstruct [:url]
end

defmodule Shop.Badge do
  defstruct level: 1
end

defimpl String.Chars, for: Shop.Badge do
  def to_string(badge), do: "level #{badge.level}"
end

defmodule Shop.Report do
  def perform, do: "weekly"
end

defmodule Shop.Rules do
  def invited?(guest), do: guest != "banned"
  def check(guest), do: if(guest == "barred", do: raise("not allowed"))
  def points(stars), do: stars * 10
  def bonus, do: 25
  def theme, do: "light"
  def motto, do: "fresh daily"
  def quota, do: 40
end
