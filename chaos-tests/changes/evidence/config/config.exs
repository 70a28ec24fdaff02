import Config

config :shop, login: Shop.Login, carriers: [Shop.Courier]
config :bundler, version: "1.0"
