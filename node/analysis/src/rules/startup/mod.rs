pub(crate) mod boot;
pub(crate) mod change;
pub(crate) mod missed_starts;
pub(crate) mod readers;
pub(crate) mod roots;
pub(crate) mod running;
pub(crate) mod stored;
