defmodule Shop.Migrations do
  @moduledoc "Creates the tables that Erlang modules declare in an attribute."
  def run do
    modules = Enum.reject(Application.spec(:shop, :modules), &String.starts_with?(Atom.to_string(&1), "Elixir."))
    declared = for module <- modules, {:creates, names} <- module.module_info(:attributes), do: names
    for name <- List.flatten(declared), do: :ets.new(name, [:named_table, :public])
  end

  def probe, do: :ets.info(:gift_cards, :size)
end
