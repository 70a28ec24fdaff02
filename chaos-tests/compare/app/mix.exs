defmodule Hello.MixProject do
  use Mix.Project

  def project, do: [app: :hello, version: "1.0.0", deps: deps()]
  def application, do: [mod: {Hello.Application, []}, extra_applications: [:logger, :sasl, :ssl]]

  # They are compiled already. With `compile: false`, Mix would not link them into its build.
  defp deps do
    for directory <- File.ls!("vendor") do
      [name | _version] = String.split(directory, "-")
      {String.to_atom(name), path: "vendor/#{directory}", compile: "true"}
    end
  end
end
