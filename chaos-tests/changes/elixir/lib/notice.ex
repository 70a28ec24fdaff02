defmodule Shop.Notice do
  @moduledoc "Reads a file of priv for each request."

  def text, do: String.trim(File.read!(Application.app_dir(:shop, "priv/notice.txt")))
end
