for library <- Path.wildcard(Path.expand("vendor/*/ebin", __DIR__)), do: Code.prepend_path(library)

defmodule Tally.MixProject do
  use Mix.Project

  def project, do: [app: :tally, version: "1.0.0", prune_code_paths: false]
  def application, do: [mod: {Tally, []}, extra_applications: [:logger, :sasl, :cowboy, :ra]]
end
