defmodule Shop.Greeting do
  @moduledoc "Only the fun of Shop.Doorman calls this."
  def text, do: "Come in"
end
