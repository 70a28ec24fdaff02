defmodule Shop.MixProject do
  use Mix.Project

  def project do
    release = [version: System.get_env("SHOP_RELEASE_VERSION", "0.0.0"), include_executables_for: [:unix], cookie: "unused"]
    [app: :shop, version: "1.0.0", deps: [{:toolkit, path: "deps/toolkit"}], releases: [shop: release]]
  end

  def application, do: [mod: {Shop.Application, []}, extra_applications: [:logger, :sasl]]
end
