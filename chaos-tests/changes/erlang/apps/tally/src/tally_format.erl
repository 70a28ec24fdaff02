-module(tally_format).
-export([percent/2]).

percent(Part, Whole) -> integer_to_list(Part * 100 div Whole) ++ "%".
