defmodule Shop.Memo do
  @moduledoc "A struct in a DETS table."
  defstruct text: "hello"

  def load do
    path = Path.join(System.tmp_dir!(), "shop-memos-#{System.pid()}")
    {:ok, owner} = Agent.start(fn -> :dets.open_file(:memos, file: to_charlist(path)) end)
    File.rm(path)
    Agent.get(owner, fn _ -> :dets.insert(:memos, {1, %__MODULE__{}}) end)
  end

  def probe, do: for({1, memo} <- :dets.lookup(:memos, 1), do: map_size(memo))
end
