defmodule Shop.Waiting do
  @moduledoc "Waits for a hot upgrade."
  def until_replaced(module) do
    Process.sleep(100)
    :erlang.check_old_code(module) or until_replaced(module)
  end
end
