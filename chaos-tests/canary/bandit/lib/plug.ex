defmodule Plug.Conn do
  defstruct [:path, :req_headers, :remote_ip, :status]
end

defmodule Plug.Conn.Status do
  def code(status), do: status
end

defmodule Plug.Exception do
  def status(%{plug_status: status}), do: status
  def status(_other), do: 500
end
