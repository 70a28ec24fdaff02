defmodule Shop.Router do
  def route("/"), do: Shop.Page.title()
  def route(_), do: "Not found"
end
