defmodule Oban.MixProject do
  use Mix.Project

  def project, do: [app: :oban, version: "1.0.0"]
end
