defmodule Hello.Router do
  def init(request, state), do: {:ok, :cowboy_req.reply(200, %{}, page(request.path), request), state}

  defp page("/health"), do: "healthy"
  defp page("/vm"), do: System.pid()
  defp page("/pages/" <> number), do: Hello.Pages.render(String.to_integer(number))
  defp page(_path), do: Hello.Greeting.text()
end
