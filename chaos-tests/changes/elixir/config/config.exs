import Config

config :shop, currency: "EUR", mode: :normal, queue_limit: 10
config :shop, Shop.Endpoint, cache_static_manifest: "priv/static/cache_manifest.json"
