defmodule Shop.Settings do
  @moduledoc "A struct in a persistent term."
  defstruct region: "north"

  def install, do: :persistent_term.put(__MODULE__, defaults())
  def defaults, do: %__MODULE__{}
  def region, do: {:persistent_term.get(__MODULE__).region, :persistent_term.get(__MODULE__) == defaults()}
end
