defmodule Shop.Search do
  @moduledoc "A struct that nobody holds."
  defstruct [:words]
end
