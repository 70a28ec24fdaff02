defmodule Shop.Upstream do
  @moduledoc "No release changes this module. The request says how the service that it calls behaves."

  def run(["unavailable"]), do: %{status: 200} = response(503)
  def run(["wait", seconds]), do: Process.sleep(String.to_integer(seconds) * 1000)
  def run(["stream"]), do: Process.sleep(:infinity)

  def response(status), do: Map.new(status: status)
end
