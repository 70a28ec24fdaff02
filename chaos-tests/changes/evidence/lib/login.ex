defmodule Shop.Login do
  @moduledoc "A child that the configuration names, and that has no process."
  def child_spec(_), do: %{id: __MODULE__, start: {__MODULE__, :start_link, []}}
  def probe, do: :persistent_term.get(:login_mode)

  def start_link do
    :persistent_term.put(:login_mode, "password")
    :ignore
  end
end
