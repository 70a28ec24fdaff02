pub(crate) mod callers;
