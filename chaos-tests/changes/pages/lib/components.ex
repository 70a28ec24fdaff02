defmodule Shop.Parts do
  import Phoenix.Component

  def __components__, do: %{}
  def shipping(assigns), do: ~H"Shipping {@cents} cents, in {days(@cents)} days"
  def price(assigns), do: ~H"<b>{Shop.Money.euros(@cents)}</b>"
  def row(assigns), do: ~H"<li>post {@text}</li>"
  def level(assigns), do: ~H"{@name} is {label(@count)}"
  defp days(cents), do: if(cents > 400, do: 2, else: 5)
  defp label(count), do: if(count < 5, do: "low", else: "fine")
end

defmodule Shop.Badge do
  import Phoenix.Component

  def __live__, do: %{kind: :component}
  def render(assigns), do: ~H"Member {initial(@name)}"
  defp initial(name), do: String.slice(name, 0, 1) <> "."
end
