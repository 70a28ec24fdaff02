defmodule Shop.Checkout do
  @moduledoc "Each step works here, and fails in a way of its own in the broken release."
  require Logger

  def status, do: 200

  def rescued do
    {200, inspect(run("key"))}
  rescue
    error ->
      Logger.error("the checkout failed: #{Exception.message(error)}")
      {500, ""}
  end

  def unit, do: 900
  def format(price), do: {:ok, Integer.to_string(price)}

  def run("key"), do: order().cents
  def run("match"), do: {:ok, _} = Map.fetch(order(), :cents)
  def run("clause"), do: discount(order().coupon)
  def run("arithmetic"), do: div(900, order().parts)
  def run("undefined"), do: {:ok, apply(Shop.Stock, :price, [900])}
  def run("library"), do: {:ok, Date.from_iso8601!(order().day)}
  def run("throw"), do: order().coupon || throw(:no_coupon)
  def run("spawn"), do: spawn(fn -> order().cents end)
  def run("task"), do: Task.start(fn -> order().cents end)
  def run("view"), do: with({:ok, view} <- GenServer.start(Shop.View, %{cents: 900}), do: GenServer.cast(view, :render))
  def run("machine"), do: with({:ok, pid} <- :gen_statem.start(Shop.Payment, %{cents: 900}, []), do: :gen_statem.cast(pid, :pay))
  def run("server"), do: Shop.Stock.reserve(order().count)
  def run("slow"), do: Process.sleep(0)
  def run("timeout"), do: {:ok, GenServer.call(Shop.Stock, question())}
  def run("hang"), do: GenServer.call(Shop.Stock, question(), :infinity)
  # This step crashes in every release, with the signature that "library" has in the broken one.
  def run("typo"), do: {:ok, Date.from_iso8601!("tomorrow")}

  defp order, do: Map.new(cents: 900, count: 3, parts: 2, coupon: "TEA", day: "2026-01-31")
  defp question, do: :available
  defp discount("TEA"), do: 10
end

defmodule Shop.View do
  use GenServer

  def init(assigns), do: {:ok, assigns}
  def handle_cast(:render, assigns), do: {:stop, :normal, render(assigns)}

  defp render(assigns), do: "#{assigns.cents} cents"
end

defmodule Shop.Payment do
  def init(order), do: {:ok, :open, order}
  def callback_mode, do: :state_functions
  def open(:cast, :pay, order), do: {:stop, :normal, order.cents}
end
