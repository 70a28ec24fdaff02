defmodule Shop.Courier do
  @moduledoc "A plug-in of Shop.Carriers."
  def defaults, do: [max_kilos: 20]
end
