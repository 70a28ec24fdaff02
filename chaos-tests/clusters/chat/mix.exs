for library <- Path.wildcard(Path.expand("vendor/*/ebin", __DIR__)), do: Code.prepend_path(library)

defmodule Chat.MixProject do
  use Mix.Project

  def project, do: [app: :chat, version: "1.0.0", prune_code_paths: false]
  def application, do: [mod: {Chat, []}, extra_applications: [:logger, :sasl, :cowboy]]
end
