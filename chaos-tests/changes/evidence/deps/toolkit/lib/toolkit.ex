defmodule Toolkit do
  @moduledoc "A dependency that both the boot and the requests call."
  def enabled?(feature), do: feature == :checkout
  def options(given), do: Keyword.validate!(given, [:size, :label])
end
