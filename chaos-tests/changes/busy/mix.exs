defmodule Shop.MixProject do
  use Mix.Project

  def project do
    [
      app: :shop,
      version: "1.0.0",
      deps: [{:oban, path: "oban"}],
      releases: [
        shop: [
          version: System.get_env("SHOP_RELEASE_VERSION", "0.0.0"),
          include_executables_for: [:unix],
          cookie: "unused"
        ]
      ]
    ]
  end

  def application do
    [mod: {Shop.Application, []}, extra_applications: [:logger, :sasl]]
  end
end
