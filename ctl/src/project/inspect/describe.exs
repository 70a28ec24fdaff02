# Prints the facts about the mix project in this directory, one on each line. It compiles nothing and needs no dependency.
Mix.start()
Mix.env(:prod)
say = fn fields -> IO.puts(Enum.join(["\nfact" | fields], "\t")) end

# The project's code may need dependencies or variables that are not there yet. What it fails to return stays unknown.
attempt = fn what, default, fun ->
  try do
    fun.()
  catch
    kind, reason ->
      say.(["unknown", what, String.replace(Exception.format_banner(kind, reason, __STACKTRACE__), ~r/\s+/, " ")])
      default
  end
end

attempt.("mix.exs", nil, fn -> Code.compile_file("mix.exs") && Mix.Project.get!() end) || System.halt(1)
config = Mix.Project.config()
# Mix does this before it calls application/0.
attempt.("config/config.exs", nil, fn -> Mix.Task.run("loadconfig") end)

is_for_production = fn
  dependency when is_tuple(dependency) ->
    options = List.last(Tuple.to_list(dependency))
    not is_list(options) or :prod in List.wrap(options[:only] || :prod)

  _application ->
    true
end

describe = fn module, path ->
  config = Mix.Project.config()
  say.(["application", config[:app], path])
  application = if function_exported?(module, :application, 0), do: attempt.("application/0", [], &module.application/0), else: []
  uses = Enum.concat([config[:deps] || [], application[:extra_applications] || [], application[:applications] || []])
  for used <- uses, is_for_production.(used), do: say.(["uses", config[:app], if(is_tuple(used), do: elem(used, 0), else: used)])
  if :no_debug_info in (config[:erlc_options] || []), do: say.(["stripped", config[:app], path])
end

if paths = Mix.Project.apps_paths() do
  for {app, path} <- paths, do: attempt.("#{path}/mix.exs", nil, fn -> Mix.Project.in_project(app, path, &describe.(&1, path)) end)
else
  describe.(Mix.Project.get(), ".")
end

for {name, options} <- (with [] <- config[:releases] || [], do: List.wrap(config[:app] && {config[:app], []})) do
  options = if is_function(options), do: attempt.("the options of release #{name}", [], options), else: options
  say.(["release", name, options[:include_erts] != false])
  say.(["runtime", name, Path.relative_to_cwd(options[:runtime_config_path] || "config/runtime.exs")])
  for {app, type} <- options[:applications] || [], do: say.([if(type in [:load, :none], do: "idles", else: "includes"), name, app])
end

if config[:default_release], do: say.(["default", config[:default_release], ""])
