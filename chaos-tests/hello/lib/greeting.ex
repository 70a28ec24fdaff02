defmodule Hello.Greeting do
  def text(visit), do: "Hello, visitor #{visit}"
end
