defmodule Hello.Greeting do
  def text, do: "Hello 0"
end
