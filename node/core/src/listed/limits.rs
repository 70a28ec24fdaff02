//! How many names can be listed, and how long one stays once it no longer is.

use jiff::SignedDuration;

/// How many listed names a cluster can have. Each node keeps their certificates in memory.
pub const MAX_NAMES: usize = 5_000;

/// How long a name stays although the app no longer lists it. A bug or an empty database then takes no customer offline.
pub const GRACE: SignedDuration = SignedDuration::from_hours(24);

/// How often a reply is recorded while a name is absent. After a longer gap, such as a time without a leader or before a
/// restore, only twice this counts towards the [`GRACE`].
pub const ABSENCE_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
