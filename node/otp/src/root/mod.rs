//! The release root on disk.

pub(crate) mod assets;
pub(crate) mod copies;
pub(crate) mod created;
pub(crate) mod disk;
pub mod layout;
pub mod peer_list;
pub mod release_root;
pub mod retire;
pub(crate) mod shared;
pub(crate) mod standalone;
pub(crate) mod writable;
