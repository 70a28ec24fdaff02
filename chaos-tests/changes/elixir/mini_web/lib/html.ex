defmodule MiniWeb.HTML do
  def escape(text), do: String.replace(text, "<", "&lt;")
end
