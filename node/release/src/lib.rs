//! Release handling shared by the daemon and the CLI: archive validation, the manifest, and the Erlang files that
//! describe a release (`.rel`, `relup`, `RELEASES`, `start_erl.data`). Uses neither async nor the network. Only
//! `verify`, `native`, `archive::UnpackInto` and the parts of `elf` that inspect the host access the disk.

pub mod appup;
pub mod archive;
pub mod assets;
pub mod elf;
pub mod fit;
pub mod function;
pub mod ids;
pub mod info;
pub mod manifest;
pub mod migrations;
pub mod native;
pub mod order;
pub mod package;
pub mod platform;
pub mod pointer;
pub mod rel;
pub mod relup;
pub mod saved;
pub mod terms;
pub mod verdict;
pub mod verify;

pub use ids::{ApplicationName, ApplicationVersion, Digest, ErtsVersion, ReleaseName, ReleaseVersion};
pub use info::{Contents, ReleaseInfo};
pub use manifest::{Manifest, MemberPath};
pub use terms::FormatError;
