defmodule Ledger.Book do
  use Agent

  def start_link(_), do: Agent.start_link(Ledger.Store, :open, [], name: __MODULE__)
  def put(name), do: Agent.update(__MODULE__, Ledger.Store, :put, [name], :infinity)
  def all, do: Agent.get(__MODULE__, Ledger.Store, :all, [], :infinity)
end
