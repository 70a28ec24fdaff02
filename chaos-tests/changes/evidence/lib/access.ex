defmodule Shop.Access do
  @moduledoc "Keeps its rule in an attribute."
  Module.register_attribute(__MODULE__, :allowed, persist: true)
  @allowed [:staff, :guest]
  def probe, do: __MODULE__.__info__(:attributes)[:allowed]
end
