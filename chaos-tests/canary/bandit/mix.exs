# Stands in for Bandit, Plug and telemetry, with the events, log metadata and functions that the collector relies on.
defmodule Bandit.MixProject do
  use Mix.Project

  def project, do: [app: :bandit, version: "1.0.0"]
  def application, do: [extra_applications: [:logger]]
end
