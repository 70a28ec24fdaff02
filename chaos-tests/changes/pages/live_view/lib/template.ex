defmodule Phoenix.LiveView.Rendered do
  @moduledoc "A template. `dynamic` takes whether to track changes, and returns `:unchanged` for each part that it skips."
  defstruct [:fingerprint, :dynamic]
end

defmodule Phoenix.Component do
  @moduledoc "Stands in for HEEx. A part in braces is only evaluated if an assign that it reads has changed."

  defmacro sigil_H({:<<>>, _, [text]}, _modifiers) do
    parts = for piece <- Regex.split(~r/\{[^}]*\}/, text, include_captures: true), do: compile(piece)

    quote do
      %Phoenix.LiveView.Rendered{fingerprint: unquote(:erlang.phash2(text)), dynamic: fn track? -> unquote(parts) end}
    end
  end

  def assign(assigns, values) do
    changed = for {key, value} <- values, Map.get(assigns, key) != value, do: key
    Enum.into(values, Map.update(assigns, :__changed__, changed, &(changed ++ &1)))
  end

  @doc "Renders a function component."
  def component(function, values), do: function.(assign(%{}, values))

  def live_component(module, values), do: {:live_component, module, values}

  defp compile("{" <> rest) do
    code = rest |> String.trim_trailing("}") |> Code.string_to_quoted!()
    {code, keys} = Macro.prewalk(code, [], &read_assign/2)

    quote do
      if track? and not Enum.any?(unquote(keys), &(&1 in var!(assigns).__changed__)), do: :unchanged, else: unquote(code)
    end
  end

  defp compile(text), do: text

  defp read_assign({:@, _, [{key, _, _}]}, keys), do: {quote(do: Map.fetch!(var!(assigns), unquote(key))), [key | keys]}
  defp read_assign(code, keys), do: {code, keys}
end
