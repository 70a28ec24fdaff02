defmodule Shop.Carrier do
  def pick, do: :post
end

defmodule Shop.Parcel do
  def box, do: 50
  def full, do: 750
end

defmodule Shop.Metrics do
  def set_up, do: :skipped
end

defmodule Shop.FirstRequest do
  def prepare, do: unless(:persistent_term.get(__MODULE__, false), do: Shop.Metrics.set_up())
  def finish, do: :persistent_term.put(__MODULE__, true)
end

defmodule Shop.Themes do
  def color, do: "blue"
  def banner, do: "Welcome"

  def show(:preview), do: color()
  def show(:save), do: save(color())
  def announce, do: :global.register_name({:banner, banner()}, Process.whereis(Shop.Feed))

  defp save(color), do: Application.put_env(:shop, :color, color)
end
