defmodule Ledger do
  use Application

  def start(_type, _args) do
    # What any app leaves in its working directory.
    File.mkdir_p!("uploads")
    File.read("cache/rates.json")
    # As tzdata does, which looks for updates once a day.
    File.mkdir_p!("tzdata/release_ets")
    File.read("tzdata/latest_remote_poll.txt")
    File.write!("tzdata/latest_remote_poll.txt", to_string(Date.utc_today()))
    :logger.add_handler(:file, :logger_std_h, %{config: %{file: ~c"requests.txt"}})
    Supervisor.start_link([Ledger.Book, Ledger.Scheduler, Ledger.Server], strategy: :one_for_one)
  end
end
