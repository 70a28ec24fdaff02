import Config
alias Shop.Sizing

config :shop, workers: Sizing.workers()
