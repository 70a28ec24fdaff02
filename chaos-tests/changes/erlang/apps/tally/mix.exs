# See ../../mix.exs.
defmodule Tally.MixProject do
  use Mix.Project

  def project do
    {:ok, [{:application, :tally, keys}]} = :file.consult(Path.join(__DIR__, "src/tally.app.src"))
    [app: :tally, version: to_string(keys[:vsn]), language: :erlang, erlc_options: [:debug_info]]
  end
end
