defmodule Chat.Message do
  def say(text), do: broadcast(:rooms, {:said, text})
  def post(text), do: broadcast(:feeds, {:posted, text})

  def size({:said, text}), do: byte_size(text)
  def size({:posted, text}), do: byte_size(text)

  defp broadcast(group, message), do: Enum.each(:pg.get_members(group), &send(&1, message))
end
