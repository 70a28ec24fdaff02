defmodule Shop.Money do
  def gross(net), do: div(net * 119, 100)
  def euros(cents), do: Enum.join([div(cents, 100), ".", pad(rem(cents, 100)), " EUR"])
  def discount(net, items), do: if(items > 2, do: div(net, 10), else: 0)
  defp pad(number), do: String.pad_leading(Integer.to_string(number), 2, "0")
end
