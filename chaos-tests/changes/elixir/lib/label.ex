defprotocol Shop.Label do
  def label(value)
end

defimpl Shop.Label, for: Integer do
  def label(number), do: "number #{number}"
end

defimpl Shop.Label, for: BitString do
  def label(text), do: text
end

# Only for structs that derive the protocol.
defimpl Shop.Label, for: Any do
  def label(struct), do: "a #{inspect(struct.__struct__)}"
end
