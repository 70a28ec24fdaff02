defmodule Shop.Files do
  @moduledoc "Reads files for each request."
  def read(name), do: File.read(Application.app_dir(:shop, "priv/#{name}.txt"))
  def page, do: "page"
  def probe, do: {page(), read("mail/welcome"), read("mail/goodbye"), File.read(Path.join(:code.root_dir(), "share/banner"))}
end
