import Config

config :shop, pool_size: String.to_integer(System.get_env("SHOP_POOL_SIZE", "5"))
