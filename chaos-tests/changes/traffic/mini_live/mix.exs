defmodule MiniLive.MixProject do
  use Mix.Project

  def project, do: [app: :mini_live, version: "1.0.0"]
end
