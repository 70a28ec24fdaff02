defmodule Shop.Countries do
  @moduledoc "Reads a file of priv once, at the start."
  use Agent

  def start_link(_) do
    Agent.start_link(fn -> String.split(File.read!(Application.app_dir(:shop, "priv/countries.txt"))) end, name: __MODULE__)
  end

  def all, do: Agent.get(__MODULE__, & &1)
end
