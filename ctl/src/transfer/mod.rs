//! Gets releases and relups into a cluster.
//!
//! This layer reads a finished build, chooses its version and sends what the cluster lacks. It also signs the
//! packages of relupd that are uploaded. It builds nothing, and changes nothing that runs.

pub(crate) mod build_info;
pub(crate) mod cookie;
pub(crate) mod push;
pub(crate) mod quarantine;
pub(crate) mod relup;
pub(crate) mod signer;
pub(crate) mod source;
pub(crate) mod upload;
pub(crate) mod version;
