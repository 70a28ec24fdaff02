# Builds the same sources and configuration as rebar.config, for an OTP on which rebar3 does not run.
defmodule Shop.MixProject do
  use Mix.Project

  def project do
    [
      app: :shop,
      version: to_string(app_src()[:vsn]),
      language: :erlang,
      erlc_options: [:debug_info],
      deps: [{:tally, path: "apps/tally"}],
      releases: [
        shop: [
          version: System.get_env("SHOP_RELEASE_VERSION", "0.0.0"),
          applications: [sasl: :permanent],
          include_executables_for: [:unix],
          cookie: "unused"
        ]
      ]
    ]
  end

  def application do
    [extra_applications: app_src()[:applications]] ++ Keyword.take(app_src(), [:mod, :env])
  end

  defp app_src do
    {:ok, [{:application, :shop, keys}]} = :file.consult(Path.join(__DIR__, "src/shop.app.src"))
    keys
  end
end
