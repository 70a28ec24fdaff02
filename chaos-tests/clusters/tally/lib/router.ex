defmodule Tally.Router do
  def get("/health"), do: answer(:ra.members(Tally.member(), 1000))
  def get("/"), do: {200, "Edition 0"}
  def get("/add"), do: answer(:ra.process_command(Tally.member(), :add, 3000))
  def get("/member"), do: if(Process.whereis(:tally), do: {200, "yes"}, else: {503, "no"})

  defp answer({:ok, value, _leader}), do: {200, inspect(value)}
  defp answer(error), do: {503, inspect(error)}
end
