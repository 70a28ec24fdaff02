defmodule Shop.Archive do
  def pack, do: "tar"
end

defmodule Shop.Storage do
  def upload("tar"), do: :ok
end

defmodule Shop.Backup do
  @moduledoc "A job that outlasts every upgrade. It must not delay those that do not concern it."

  def run do
    archive = Shop.Archive.pack()
    Process.sleep(:timer.hours(1))
    Shop.Storage.upload(archive)
  end
end
