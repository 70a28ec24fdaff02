defmodule Shop.NotFound do
  defexception message: "no such product", plug_status: 404
end

defmodule DBConnection.ConnectionError do
  defexception message: "connection not available"
end

defmodule Shop.Router do
  def call(%{path: path}) do
    case path do
      ["health"] -> {200, "ok"}
      ["products"] -> {200, Enum.map_join(1..20, ",", &"product #{&1}")}
      ["checkout", "status"] -> {Shop.Checkout.status(), ""}
      ["checkout", step] -> {200, inspect(Shop.Checkout.run(step))}
      ["legacy" | rest] -> {200, inspect(Shop.Legacy.run(rest))}
      ["collector" | rest] -> {200, Shop.Collector.run(rest)}
    end
  end
end
