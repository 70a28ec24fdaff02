# Only for mix.exs: sys.config is the configuration of both builds.
import Config

{:ok, [applications]} = :file.consult(Path.join(__DIR__, "sys.config"))
for {application, keys} <- applications, do: config(application, keys)
