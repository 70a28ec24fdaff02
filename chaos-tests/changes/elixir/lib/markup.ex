defmodule Shop.Markup do
  defmacro strong(text), do: quote(do: "<b>" <> unquote(text) <> "</b>")
end
