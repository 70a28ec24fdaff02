defmodule Ledger.Pages do
  require Logger

  def get(["put", name]), do: {200, inspect(Ledger.Book.put(name))}
  def get(["all"]), do: {200, Enum.join(Ledger.Book.all(), " ")}
  def get(["variable", name]), do: {200, System.get_env(name, "unset")}
  def get(["scheduler"]), do: {200, inspect(is_pid(:global.whereis_name(:scheduler)))}
  def get(["save", name]), do: {200, inspect(File.write!(static(name), name))}
  def get(["static", name]), do: if(File.exists?(static(name)), do: {200, name}, else: {404, "no such file"})

  # An upload that takes this many seconds.
  def get(["upload", seconds]) do
    Logger.info("upload")
    File.mkdir_p!("cache")
    File.write!("cache/rates.json", seconds)
    files = for path <- [Path.join(System.tmp_dir!(), "part-#{System.pid()}"), "uploads/photo"], do: {path, File.open!(path, [:write])}
    Process.sleep(:timer.seconds(String.to_integer(seconds)))
    File.rm!(elem(hd(files), 0))
    {200, "stored"}
  end

  def get(_path), do: {404, "no such page"}

  defp static(name), do: Application.app_dir(:ledger, ["priv", "static", name])
end
