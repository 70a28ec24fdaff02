# Each of these takes 100 ms, and runs code from another module afterwards.

defmodule Shop.Policy do
  def check(user), do: user == "admin"
end

defmodule Shop.Page do
  def show do
    Process.sleep(100)
    if Shop.Policy.check("guest"), do: 200, else: 403
  end
end

defmodule Shop.Bank do
  def transfer(from, to), do: "#{from} pays #{to}"
end

defmodule Shop.Payout do
  def perform do
    Process.sleep(100)
    {:ok, Shop.Bank.transfer("customer", "shop")}
  end
end

defmodule Shop.Tax do
  def rate, do: 19
end

defmodule Shop.Invoice do
  def show do
    Process.sleep(100)
    100 + Shop.Tax.rate()
  end
end

defmodule Shop.Weight do
  def grams(kilos), do: kilos * 1000
end

defmodule Shop.Stock do
  def show do
    MiniLive.Repo.query(50)
    {:ok, Shop.Weight.grams(2)}
  end
end

defmodule Shop.Reader do
  def read, do: "tea,milk"
end

defmodule Shop.Writer do
  def write(line), do: String.split(line, ",")
end

defmodule Shop.Import do
  def run, do: store(Shop.Reader.read())

  defp store(line) do
    Process.sleep(100)
    Shop.Writer.write(line)
  end
end

defmodule Shop.Ledger do
  def book(euros), do: euros * 100
end

defmodule Shop.Order do
  def place, do: MiniLive.Repo.transaction(fn -> Shop.Ledger.book(3) end)
end

defmodule Shop.Encode do
  def step(number), do: number + 7
end

defmodule Shop.Decode do
  def step(number), do: number - 7
end

defmodule Shop.Pipeline do
  def run do
    Enum.reduce([Shop.Encode, Shop.Decode], 0, fn module, number ->
      Process.sleep(50)
      module.step(number)
    end)
  end
end
