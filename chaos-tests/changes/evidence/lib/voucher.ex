defmodule Shop.Voucher do
  @moduledoc "A struct in a persistent term, whose key begins like the name of one of OTP's tables."
  defstruct percent: 10
  def load, do: :persistent_term.put({:code, "SPRING"}, %__MODULE__{})
  def probe, do: map_size(:persistent_term.get({:code, "SPRING"}))
end
