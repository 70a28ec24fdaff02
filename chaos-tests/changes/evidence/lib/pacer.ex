defmodule Shop.Pacer do
  @moduledoc "Answers slowly, and remembers the last page that it was asked for."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument, name: __MODULE__)
  def init(_), do: {:ok, nil}
  def handle_call({:fetch, page}, _from, _), do: {:reply, Process.sleep(200), page}
  def handle_call(:wait, _from, page), do: {:reply, page, page}
end
