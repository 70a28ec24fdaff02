defmodule Shop.Legacy do
  def code(number), do: "OLD-#{number}"
end
