defmodule Shop.Probe do
  @moduledoc "What /load, /probe, /slow and /work do."

  def load do
    Shop.Browser.send_event("click")
    :ok
  end

  # No view handles this event, so each renders again without a changed assign.
  def probe, do: for({path, page} <- Shop.Browser.send_event("look"), do: "view.#{path}: #{inspect(page)}\n")
  def work, do: :ok
  def slow, do: []
end
