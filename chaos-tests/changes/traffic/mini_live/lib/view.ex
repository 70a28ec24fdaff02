defmodule MiniLive.View do
  @moduledoc "Stands in for Phoenix.LiveView.Channel: the process of one open view, with its hooks and components."
  use GenServer

  @impl true
  def init({router, path, session}) do
    {view, _action, _options, %{extra: extra}} = router.match(path)
    Process.put(:"$initial_call", {view, :mount, 3})
    hooks = Map.get(extra, :on_mount, []) ++ view.__live__().hooks

    with true <- Enum.all?(hooks, &(&1.on_mount(:default, %{}, session, %{}) == :cont)),
         {:ok, assigns} <- view.mount(%{}, session, %{clicks: 0}) do
      components = for component <- Map.get(assigns, :components, []), do: {component, component.update(%{}, %{})}
      {:ok, %{view: view, assigns: assigns, hooks: hooks, components: components}}
    else
      _ -> :ignore
    end
  end

  @impl true
  def handle_call(:click, _from, %{view: view, assigns: assigns} = state) do
    assigns = if function_exported?(view, :handle_event, 3), do: view.handle_event("click", %{}, assigns), else: assigns
    {:reply, :ok, %{state | assigns: assigns}}
  end

  def handle_call(:show, _from, state) do
    parts = [{state.view, state.assigns} | state.components]
    {:reply, for({module, assigns} <- parts, do: module.render(assigns)), state}
  end
end
