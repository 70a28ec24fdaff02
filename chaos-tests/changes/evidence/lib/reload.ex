defmodule Shop.Reload do
  @moduledoc "What after_load calls."
  def run, do: :ok
end
