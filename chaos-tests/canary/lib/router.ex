defmodule Shop.NotFound do
  defexception message: "no such product", plug_status: 404
end

defmodule DBConnection.ConnectionError do
  defexception message: "connection not available"
end

defmodule Shop.Router do
  def call(%{path_info: path}) do
    case path do
      ["health"] -> {200, "ok"}
      ["products"] -> {200, Enum.map_join(1..20, ",", &"product #{&1}")}
      ["checkout", "status"] -> {Shop.Checkout.status(), ""}
      ["checkout", "rescued"] -> Shop.Checkout.rescued()
      ["checkout", step] -> {200, inspect(Shop.Checkout.run(step))}
      ["legacy" | rest] -> {200, inspect(Shop.Legacy.run(rest))}
      ["upstream" | rest] -> {200, inspect(Shop.Upstream.run(rest))}
      ["sessions", kind, count] -> {200, Shop.Session.open(kind, String.to_integer(count))}
      ["collector" | rest] -> {200, Shop.Collector.run(rest)}
    end
  end
end
