defmodule Shop.Once do
  @moduledoc "Keeps the result of any fun."
  def get(key, compute) do
    with :missing <- :persistent_term.get({__MODULE__, key}, :missing) do
      value = compute.()
      :persistent_term.put({__MODULE__, key}, value)
      value
    end
  end
end
