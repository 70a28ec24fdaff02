pub(crate) mod conflicts;
pub(crate) mod decide;
pub(crate) mod inspection;
pub(crate) mod kept_state;
pub(crate) mod missed_startup;
