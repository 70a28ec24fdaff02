# Prints the facts about the mix project in this directory, one on each line. It compiles nothing and needs no dependency.
Mix.start()
Mix.env(:prod)
Code.compile_file("mix.exs")
say = fn fields -> IO.puts(Enum.join(["fact" | fields], "\t")) end
config = Mix.Project.config()

describe = fn module, path ->
  config = Mix.Project.config()
  application = if function_exported?(module, :application, 0), do: module.application(), else: []
  say.(["application", config[:app], path])
  uses = Enum.concat([config[:deps] || [], application[:extra_applications] || [], application[:applications] || []])
  for used <- uses, do: say.(["uses", config[:app], if(is_tuple(used), do: elem(used, 0), else: used)])
end

if paths = Mix.Project.apps_paths() do
  for {app, path} <- paths, do: Mix.Project.in_project(app, path, &describe.(&1, path))
else
  describe.(Mix.Project.get(), ".")
end

for {name, options} <- config[:releases] || List.wrap(config[:app] && {config[:app], []}) do
  options = if is_function(options), do: options.(), else: options
  say.(["release", name, options[:include_erts] != false])
  for {app, type} <- options[:applications] || [], do: say.([if(type in [:load, :none], do: "idles", else: "includes"), name, app])
end

if config[:default_release], do: say.(["default", config[:default_release], ""])
