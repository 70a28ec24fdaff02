defmodule Phoenix.LiveView.MixProject do
  use Mix.Project

  # The stand-in has the library's name, so that the analysis treats it like the real one.
  def project, do: [app: :phoenix_live_view, version: "1.2.0"]
end
