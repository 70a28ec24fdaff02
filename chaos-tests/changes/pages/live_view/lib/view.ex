defmodule Phoenix.LiveView do
  @moduledoc "A socket is only its assigns here."

  @doc "Like a temporary assign, a stream is forgotten once it is rendered."
  def stream(assigns, name, rows) do
    assigns |> Phoenix.Component.assign([{name, rows}]) |> Map.update(:__forgotten__, [name], &[name | &1])
  end

  @doc "Every page was loaded with the first version of the script."
  def static_changed?(_assigns) do
    not (File.read!(Application.app_dir(:shop, "priv/static/cache_manifest.json")) =~ "app-1a2b.js")
  end
end

defmodule Phoenix.LiveView.Channel do
  @moduledoc "The process of one open view. It also keeps the page, which a real view leaves to the browser."
  use GenServer
  alias Phoenix.LiveView.Rendered

  @impl true
  def init({router, path}) do
    {view, _action, _options, %{extra: session}} = router.match(path)
    Process.put(:"$initial_call", {view, :mount, 3})
    {assigns, temporary} = mount(view)
    forgotten = Keyword.keys(temporary) ++ Map.get(assigns, :__forgotten__, [])
    layout = Map.get(session, :layout, view.__live__().layout)
    {:ok, render(%{view: view, layout: layout, assigns: assigns, forgotten: forgotten, page: nil})}
  end

  @impl true
  def handle_call(event, _from, %{view: view} = state) do
    assigns = if function_exported?(view, :handle_event, 3), do: view.handle_event(event, %{}, state.assigns), else: state.assigns
    state = render(%{state | assigns: assigns})
    {:reply, text(state.page), state}
  end

  defp mount(view) do
    case view.mount(%{}, %{}, %{__changed__: []}) do
      {:ok, assigns} -> {assigns, []}
      {:ok, assigns, options} -> {assigns, Keyword.get(options, :temporary_assigns, [])}
    end
  end

  defp render(state) do
    page = patch(state.page, in_layout(state.layout, state.view.render(state.assigns), state.assigns))
    %{state | page: page, assigns: Enum.into(state.forgotten, %{state.assigns | __changed__: []}, &{&1, []})}
  end

  defp in_layout(false, content, _assigns), do: content

  defp in_layout({module, name}, content, assigns) do
    apply(module, :"#{name}", [Map.merge(assigns, %{inner_content: content, __changed__: [:inner_content | assigns.__changed__]})])
  end

  # A template with another fingerprint is rendered in full, and so is everything within it.
  defp patch({fingerprint, parts}, %Rendered{fingerprint: fingerprint} = new), do: {fingerprint, Enum.zip_with(parts, new.dynamic.(true), &patch/2)}
  defp patch(_old, %Rendered{} = new), do: {new.fingerprint, Enum.map(new.dynamic.(false), &patch(nil, &1))}
  defp patch(old, :unchanged), do: old
  defp patch(_old, {:live_component, module, values}), do: {module, [patch(nil, module.render(Phoenix.Component.assign(%{}, values)))]}
  defp patch(_old, rows) when is_list(rows), do: {:rows, Enum.map(rows, &patch(nil, &1))}
  defp patch(_old, value), do: to_string(value)

  defp text({_kind, parts}), do: Enum.map_join(parts, &text/1)
  defp text(text), do: text
end
