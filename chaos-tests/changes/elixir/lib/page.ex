defmodule Shop.Page do
  require Shop.Markup

  def title, do: "Welcome to the shop"

  def footer, do: Shop.Markup.strong("Thank you")
end
