defmodule Shop.Cache do
  @moduledoc "A supervisor that its parent's child spec starts through a function with an unusual name."

  def start_cache do
    Supervisor.start_link([{Shop.Desk, {:cache_desk, 1}}], strategy: :one_for_one, name: :cache)
  end
end
