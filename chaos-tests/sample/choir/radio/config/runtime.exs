import Config

config :radio, pause: 50
