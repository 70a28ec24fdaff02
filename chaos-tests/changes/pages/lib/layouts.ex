defmodule Shop.Layouts do
  import Phoenix.Component

  def __components__, do: %{}
  def root(assigns), do: ~H"<html>{@inner_content}</html>"
  def app(assigns), do: ~H"<header>The shop</header> {@inner_content} {footer(2020)}"
  def staff(assigns), do: ~H"<nav>Staff only</nav> {@inner_content}"
  defp footer(year), do: "Since " <> Integer.to_string(year)
end
