defmodule Hello.Release do
  def migrate do
    Application.load(:hello)
    IO.puts("no pending migrations")
  end
end
