//! relupd's wire formats. Generated code, one module per package: `api::v1` is the API that relupctl uses, and
//! `peer::v1` is the protocol between daemons.

pub mod downtime;
mod json;
pub mod quorum;
pub mod risks;
mod time;
pub mod version;

mod generated {
    include!(concat!(env!("OUT_DIR"), "/relupd.rs"));
}

pub use generated::relupd::*;
pub use time::time;

/// The definitions of all packages, as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
