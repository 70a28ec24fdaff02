defmodule Shop.Probe do
  @moduledoc "What /load, /probe, /slow and /work do."

  # These are text, so that no analysis leads to this module, and only a feature's own frames show that it is under way.
  @slow ~w(Page.show Payout.perform Invoice.show Stock.show Import.run Order.place Pipeline.run)

  def load do
    Shop.Browser.open()
    for speaker <- :pg.get_members(:speakers, :all), do: send(speaker, :talk)
    spawn(fn -> call("Backup.run") end)
    :ok
  end

  def work, do: :ok

  def slow do
    tasks = for name <- @slow, do: Task.async(fn -> "#{name}: #{inspect(call(name))}\n" end)
    Task.await_many(tasks, :infinity)
  end

  def probe do
    pages = for {name, shown} <- Shop.Browser.show(), do: "#{name}: #{inspect(shown)}\n"
    [slow(), pages, "garbled: #{call("Room.garbled")}\n"]
  end

  defp call(name) do
    [module, function] = String.split(name, ".")
    apply(Module.concat(Shop, module), String.to_atom(function), [])
  catch
    kind, _ -> {:raised, kind}
  end
end
