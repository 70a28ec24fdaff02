//! Recognizes database migrations by their paths, such as Ecto's `priv/repo/migrations`.

use crate::manifest::{EntryKind, Manifest};
use std::collections::BTreeSet;

/// The release's migrations, as `APPLICATION/priv/PATH`. A migration keeps that name in every version.
#[must_use]
pub fn of(manifest: &Manifest) -> BTreeSet<String> {
    let files = manifest.entries().iter().filter(|entry| entry.kind != EntryKind::Directory);
    files.filter_map(|entry| name(entry.path.as_str())).collect()
}

fn name(path: &str) -> Option<String> {
    let (library, private) = path.strip_prefix("lib/")?.split_once("/priv/")?;
    let (application, _version) = library.split_once('-')?;
    let (directory, file) = private.rsplit_once('/')?;
    let is_migration = directory.split('/').any(|name| name.ends_with("migrations"));
    let is_served_or_generated = matches!(directory.split('/').next(), Some("static" | "templates"));
    if !is_migration || is_served_or_generated || file.starts_with('.') || file.starts_with("README") {
        return None;
    }
    Some(format!("{application}/priv/{private}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_is_named_without_the_version_of_its_application() {
        for path in ["repo/migrations/1_add.exs", "migrations/1/up.sql", "repo/tenant_migrations/1_add.exs"] {
            assert_eq!(name(&format!("lib/shop-1.0.0-rc.1/priv/{path}")), Some(format!("shop/priv/{path}")));
        }
        for path in ["repo/migrations/.formatter.exs", "repo/seeds.exs", "static/migrations/birds.png"] {
            assert_eq!(name(&format!("lib/shop-1.0.0/priv/{path}")), None);
        }
    }
}
