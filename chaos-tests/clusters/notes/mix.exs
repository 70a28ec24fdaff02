for library <- Path.wildcard(Path.expand("vendor/*/ebin", __DIR__)), do: Code.prepend_path(library)

defmodule Notes.MixProject do
  use Mix.Project

  def project, do: [app: :notes, version: "1.0.0", prune_code_paths: false]
  def application, do: [mod: {Notes, []}, extra_applications: [:logger, :sasl, :cowboy, :mnesia]]
end
