defmodule MiniWeb.MixProject do
  use Mix.Project

  def project, do: [app: :mini_web, version: "1.0.0"]
end
