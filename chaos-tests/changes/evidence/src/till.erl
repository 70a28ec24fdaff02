-module(till).
-export([new/0, add/2, sum/1]).
-record(till, {coins = [], sum = 0}).

new() -> #till{}.
add(Coin, #till{coins = Coins, sum = Sum} = Till) -> Till#till{coins = [Coin | Coins], sum = Sum + Coin}.
sum(#till{sum = Sum}) -> Sum.
