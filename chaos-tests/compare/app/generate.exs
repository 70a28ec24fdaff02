# Grows this project to the size of a Phoenix app: about 3,000 modules and 60 MB.
#
# Compiling that much would take minutes, so the dependencies are renamed copies of the smaller modules of Elixir itself.
defmodule Generate do
  @libraries 39
  @modules_per_library 56
  @largest_code_bytes 12_000
  @pages 120
  @assets 240
  @asset_bytes 150_000

  @spec run() :: :ok
  def run do
    originals()
    |> Stream.cycle()
    |> Stream.chunk_every(@modules_per_library)
    |> Enum.take(@libraries)
    |> Enum.with_index(&write_library/2)

    write_pages()
    Enum.each(1..@assets, &write("priv/static/#{&1}.png", :crypto.strong_rand_bytes(@asset_bytes)))
  end

  defp originals do
    for app <- [:elixir, :eex, :ex_unit, :iex, :mix],
        file <- Path.wildcard("#{:code.lib_dir(app)}/ebin/Elixir.*.beam"),
        {:ok, {_module, stripped}} = :beam_lib.strip(File.read!(file)),
        {:ok, module, chunks} = :beam_lib.all_chunks(stripped),
        byte_size(:proplists.get_value(~c"Code", chunks)) <= @largest_code_bytes,
        do: {module, chunks}
  end

  # The new prefix is as long as "Elixir.", so the lengths in the atom table stay valid.
  defp write_library(modules, index) do
    name = "lib#{100 + index}"
    rename = &String.replace_prefix(to_string(&1), "Elixir.", "#{name}_")
    siblings = Enum.map(modules, &to_string(elem(&1, 0)))

    for {module, chunks} <- modules do
      atoms = String.replace(:proplists.get_value(~c"AtU8", chunks), siblings, rename)
      chunks = List.keystore(chunks, ~c"AtU8", 0, {~c"AtU8", atoms})
      chunks = List.keystore(chunks, ~c"Attr", 0, {~c"Attr", :erlang.term_to_binary(vsn: [1])})
      {:ok, beam} = :beam_lib.build_module(chunks)
      write("vendor/#{name}/ebin/#{rename.(module)}.beam", beam)
    end

    properties = [
      description: ~c"generated",
      vsn: ~c"1.0.0",
      registered: [],
      applications: [:kernel, :stdlib, :elixir],
      modules: Enum.map(siblings, &String.to_atom(rename.(&1)))
    ]

    write("vendor/#{name}/ebin/#{name}.app", :io_lib.format("~p.~n", [{:application, :"#{name}", properties}]))
  end

  defp write_pages do
    for number <- 1..@pages do
      write("lib/pages/page_#{number}.ex", """
      defmodule Hello.Page#{number} do
        defstruct title: "Page #{number}", items: [1, 2, 3]

        def render(page \\\\ %__MODULE__{}) do
          [Hello.Greeting.text(), page.title | Enum.map(page.items, &Integer.to_string(&1 * #{number}))]
        end
      end
      """)
    end

    clauses = Enum.map(1..@pages, &"  def render(#{&1}), do: Hello.Page#{&1}.render()\n")
    write("lib/pages.ex", ["defmodule Hello.Pages do\n", clauses, "end\n"])
  end

  defp write(path, content) do
    File.mkdir_p!(Path.dirname(path))
    File.write!(path, content)
  end
end

Generate.run()
