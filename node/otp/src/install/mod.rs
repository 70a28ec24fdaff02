//! Changes which version runs and boots.

pub(crate) mod commit;
mod derived;
pub(crate) mod hot;
pub(crate) mod restart;
pub(crate) mod roll_back;
mod safe_point;
pub(crate) mod verify;
