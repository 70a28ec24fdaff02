defmodule Toolkit.MixProject do
  use Mix.Project

  def project, do: [app: :toolkit, version: "1.0.0"]
end
