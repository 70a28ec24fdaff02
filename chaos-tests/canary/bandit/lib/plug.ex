defmodule Plug.Conn do
  defstruct [:request_path, :path_info, :req_headers, :remote_ip, :status, method: "GET"]
end

defmodule Plug.Conn.Status do
  def code(status), do: status
end

defmodule Plug.Exception do
  def status(%{plug_status: status}), do: status
  def status(_other), do: 500
end
