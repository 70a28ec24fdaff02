defmodule Chat.Presence do
  @moduledoc "Counts the processes of all nodes. A node that does not answer is left out."

  def total do
    for {:ok, answer} <- :erpc.multicall([node() | Node.list()], __MODULE__, :here, [], 1000), reduce: 0 do
      sum -> sum + count(answer)
    end
  end

  def here, do: {:online, length(:pg.get_local_members(:rooms))}
  defp count({:online, count}), do: count
end
