defmodule Shop.Sandbox do
  @moduledoc "Start-up code that production never runs."
  def prepare, do: :ets.new(:sandbox, [:named_table])
end
