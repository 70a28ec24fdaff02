defmodule Shop.Currency do
  @moduledoc "Only a stored fun calls this."
  def format(amount), do: "#{amount} EUR"
end
