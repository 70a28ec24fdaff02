defmodule Shop.MixProject do
  use Mix.Project

  def project do
    [
      app: :shop,
      version: "1.0.0",
      deps: [{:mini_web, path: "mini_web"}],
      releases: [
        shop: [
          version: System.get_env("SHOP_RELEASE_VERSION", "0.0.0"),
          include_executables_for: [:unix],
          applications: [runtime_tools: :load],
          cookie: "unused"
        ]
      ]
    ]
  end

  def application do
    [mod: {Shop.Application, []}, extra_applications: [:logger, :sasl]]
  end
end
