defmodule Shop.Carrier do
  def pick, do: :post
end

defmodule Shop.Themes do
  def color, do: "blue"
  def banner, do: "Welcome"

  def show(:preview), do: color()
  def show(:save), do: save(color())
  def announce, do: :global.register_name({:banner, banner()}, Process.whereis(Shop.Feed))

  defp save(color), do: Application.put_env(:shop, :color, color)
end
