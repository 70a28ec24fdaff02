defmodule Shop.Doorman do
  @moduledoc "Hands a fun to a loop in another module."
  def load, do: Process.register(spawn(Shop.Mailbox, :serve, [fn -> Shop.Greeting.text() <> "!" end]), __MODULE__)
  def probe, do: Shop.Mailbox.ask(__MODULE__)
end
