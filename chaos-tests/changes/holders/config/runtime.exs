import Config

# No file can hold a fun, and the TLS options of many apps have one.
config :shop, :tls, match_fun: fn name -> name == "shop.example" end
