defmodule Shop.Legacy do
  @moduledoc "Crashes all the time, in every release. The harmless releases refactor it."

  def run(["missing"]), do: raise(Shop.NotFound)
  def run(["database"]), do: raise(DBConnection.ConnectionError)
  def run(["cache"]), do: {:ok, _} = Enum.random([{:error, :econnrefused}])
  def run(["gateway"]), do: {:ok, Map.fetch!(Shop.Upstream.response(200), :rates)}
  def run(["import"]), do: {:ok, Enum.fetch!([], 1)}
  def run(["export"]), do: {:ok, Keyword.fetch!([], :format)}
  def run(["rare", number]), do: {:ok, rare(String.to_integer(number))}
  def run(["common", text]), do: {:ok, Enum.map([text], fn text -> {:ok, String.to_integer(text)} end)}

  for number <- 0..199 do
    defp rare(unquote(number)), do: {:ok, unquote(:"report_#{number}")(Map.new())}
  end

  for number <- 0..199 do
    defp unquote(:"report_#{number}")(order), do: order.missing
  end

  # Helpers.
end
