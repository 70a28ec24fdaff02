defmodule Shop.Shifts do
  @moduledoc "Loops through two functions, of which neither calls itself."
  def load, do: Process.register(spawn(__MODULE__, :day, []), __MODULE__)
  def probe, do: Enum.sort([Shop.Mailbox.ask(__MODULE__), Shop.Mailbox.ask(__MODULE__)])

  def day do
    send(Shop.Mailbox.next(), {:answer, "early"})
    night()
  end

  defp night do
    send(Shop.Mailbox.next(), {:answer, "late"})
    day()
  end
end
