defmodule Shop.Echo do
  @moduledoc "Runs a fun over its messages. The fun calls a private function."
  def load, do: Process.register(spawn(__MODULE__, :run, []), __MODULE__)
  def run, do: Enum.each(Shop.Mailbox.stream(), fn asker -> send(asker, {:answer, word(asker)}) end)
  def probe, do: Shop.Mailbox.ask(__MODULE__)
  defp word(asker), do: {"echo", is_pid(asker)}
end
