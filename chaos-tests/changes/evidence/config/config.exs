import Config

config :shop, login: Shop.Login
config :bundler, version: "1.0"
