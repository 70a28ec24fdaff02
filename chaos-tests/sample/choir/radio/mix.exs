defmodule Radio.MixProject do
  use Mix.Project

  def project do
    [app: :radio, version: "@VSN@", releases: [radio: [include_executables_for: [:unix], steps: [:assemble, :tar]]]]
  end

  def application, do: [mod: {Radio, []}, extra_applications: [:logger, :sasl, :ssl]]
end
