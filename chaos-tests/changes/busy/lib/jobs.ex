defmodule Shop.Tool do
  @moduledoc "Stands for a program that writes a file, and then takes a long time."

  def run(name, text, milliseconds) do
    File.write!(file(name), text)
    Process.sleep(milliseconds)
    byte_size(text)
  end

  def output(name), do: File.read(file(name))

  defp file(name), do: "#{name}-#{System.pid()}.txt"
end

defmodule Shop.Tariff do
  def rate, do: "19 percent"
end

defmodule Shop.Terms do
  def due, do: "30 days"
end

defmodule Shop.Export do
  def perform(_job), do: {:ok, Shop.Tool.run("export", Shop.Tariff.rate(), :infinity)}
end

defmodule Shop.Invoice do
  def perform(_job), do: {:ok, Shop.Tool.run("invoice", Shop.Terms.due(), :infinity)}
end

defmodule Shop.Label do
  def print(order), do: Shop.Tool.run("label", "order #{order}", 0)
end
