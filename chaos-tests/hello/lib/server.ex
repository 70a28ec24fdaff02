defmodule Hello.Server do
  @moduledoc "Answers each line that a client sends with a greeting, and counts them."
  use Task, restart: :permanent

  def start_link(_) do
    {:ok, ip} = :inet.parse_address(String.to_charlist(System.get_env("ADDRESS", "127.0.0.1")))
    port = String.to_integer(System.fetch_env!("PORT"))
    {:ok, listener} = :gen_tcp.listen(port, ip: ip, packet: :line, active: false, reuseaddr: true)
    Task.start_link(fn -> accept(listener) end)
  end

  defp accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener)
    :gen_tcp.controlling_process(socket, spawn(fn -> serve(socket) end))
    accept(listener)
  end

  defp serve(socket) do
    with {:ok, _line} <- :gen_tcp.recv(socket, 0) do
      visit = Agent.get_and_update(:visits, &{&1 + 1, &1 + 1})
      :gen_tcp.send(socket, [Hello.Greeting.text(visit), ?\n])
      serve(socket)
    end
  end
end
