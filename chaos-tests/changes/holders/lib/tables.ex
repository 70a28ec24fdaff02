defmodule Shop.Counts do
  def note(table, address, count), do: :ets.insert(table, {address, count, 0})
  def count(table, address), do: for({_, count, _} <- :ets.lookup(table, address), do: count)
end

defmodule Shop.Places do
  def put(id, x, y), do: :ets.insert(:places, {id, {x, y}, true})
  def latitude(id), do: for({_, {x, _}, _} <- :ets.lookup(:places, id), do: x)
end

defmodule Shop.Settings do
  @moduledoc "Reads through a cache."
  def get(key) do
    case :ets.lookup(:cache, key) do
      [{_, value}] ->
        value

      [] ->
        value = Shop.Defaults.of(key)
        :ets.insert(:cache, {key, value})
        value
    end
  end
end

defmodule Shop.Defaults do
  def of(key), do: Map.get(%{currency: "EUR", name: "Tea House", page_size: 3}, key)
end

defmodule Shop.Jobs do
  @moduledoc "Stores the results of code that it does not call by name."
  def run(module), do: :ets.insert(:results, {module, module.perform()})
  def map(name, fun), do: :ets.insert(:results, {name, Enum.map([1, 2], fun)})
  def writer(name), do: fn value -> :ets.insert(:results, {name, value}) end
end

defmodule Shop.Passes do
  def issue(guest), do: if(Shop.Rules.invited?(guest), do: :ets.insert(:passes, {guest}))

  def issue!(guest) do
    Shop.Rules.check(guest)
    :ets.insert(:passes, {guest})
  end
end
