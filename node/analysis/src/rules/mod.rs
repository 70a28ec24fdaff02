pub(crate) mod appups;
pub(crate) mod connections;
pub(crate) mod processes;
pub(crate) mod shapes;
pub(crate) mod startup;
pub(crate) mod timers;
pub(crate) mod work;
