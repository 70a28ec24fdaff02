defmodule Shop.Quote do
  @moduledoc "A struct that lives only during a probe."
  defstruct amount: 0

  def text(amount), do: inspect(%__MODULE__{amount: amount})
end
