defmodule Hello.Greeting do
  def text, do: "Hello"
end
