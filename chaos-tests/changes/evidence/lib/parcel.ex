defmodule Shop.Parcel do
  @moduledoc "A state machine with one callback for all states."
  @behaviour :gen_statem

  def load do
    :gen_statem.start({:local, __MODULE__}, __MODULE__, nil, [])
    :gen_statem.call(__MODULE__, :pack)
  end

  def probe, do: :gen_statem.call(__MODULE__, :can_ship)
  def callback_mode, do: :handle_event_function
  def init(_), do: {:ok, :empty, nil}
  def handle_event({:call, from}, :pack, _, data), do: {:next_state, :packed, data, {:reply, from, :ok}}
  def handle_event({:call, from}, :can_ship, state, _), do: {:keep_state_and_data, {:reply, from, state == :packed}}
end
