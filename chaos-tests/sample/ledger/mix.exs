# A web app that keeps entries in the store that the variable STORE names.
for library <- Path.wildcard(Path.expand("vendor/*/ebin", __DIR__)), do: Code.prepend_path(library)

defmodule Ledger.MixProject do
  use Mix.Project

  def project, do: [app: :ledger, version: "1.0.0", prune_code_paths: false, releases: [ledger: [applications: [mnesia: :load]]]]
  def application, do: [mod: {Ledger, []}, extra_applications: [:logger, :sasl, :ssl, :sqlite3]]
end
