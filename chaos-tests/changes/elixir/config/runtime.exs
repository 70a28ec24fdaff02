import Config

config :shop, pool_size: String.to_integer(System.get_env("SHOP_POOL_SIZE", "5"))
config :shop, elem(Code.eval_file("limits.exs", System.get_env("RELEASE_ROOT", "rel/overlays")), 0)
