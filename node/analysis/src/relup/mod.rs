pub(crate) mod changes;
pub(crate) mod derived;
pub(crate) mod shipped;
pub(crate) mod template;
