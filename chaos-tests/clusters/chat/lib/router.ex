defmodule Chat.Router do
  def get("/health"), do: if(Chat.Topic.valid?(), do: {200, "ok"}, else: {503, "no topic"})
  def get("/"), do: {200, "Edition 0"}
  def get("/say"), do: done(Chat.Message.say("hello"))
  def get("/post"), do: done(Chat.Message.post("hello"))
  def get("/take"), do: done(Chat.Stock.take())
  def get("/profile"), do: done(Chat.User.save("Ann"))
  def get("/online"), do: {200, Integer.to_string(Chat.Presence.total())}
  def get("/announce"), do: done(Chat.Topic.announce())
  def get("/quote"), do: {200, Chat.Backend.quote()}
  def get("/orders"), do: {200, Chat.Backend.orders()}
  def get("/broken"), do: done(String.to_integer(System.get_env("NEVER_SET", "none")))

  defp done(_result), do: {200, "done"}
end
