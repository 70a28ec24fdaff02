//! Compares the files that decide whether a release starts. A node need not test what its running VM already shows.

use super::program::is_platform;
use crate::manifest::{Manifest, ManifestEntry};

/// What two releases have in common. Each variant includes the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SameStart {
    Nothing,
    /// The runtime system, `kernel` and `stdlib`.
    Runtime,
    /// Every file except the modules of the app and its dependencies, which a test boot does not load.
    AllButModules,
}

impl SameStart {
    #[must_use]
    pub fn between(one: &Manifest, other: &Manifest) -> Self {
        let have_same = |is_compared: fn(&&ManifestEntry) -> bool| {
            one.shipped().filter(is_compared).eq(other.shipped().filter(is_compared))
        };
        // Without its own runtime system, a release may start on another one than the running VM.
        if one.below("erts-").next().is_none() || !have_same(|entry| is_runtime(entry.path.as_str())) {
            Self::Nothing
        } else if have_same(|entry| !is_app_module(entry.path.as_str())) {
            Self::AllButModules
        } else {
            Self::Runtime
        }
    }
}

fn is_runtime(path: &str) -> bool {
    ["erts-", "lib/kernel-", "lib/stdlib-"].iter().any(|prefix| path.starts_with(prefix))
}

fn is_app_module(path: &str) -> bool {
    let application = path.strip_prefix("lib/").and_then(|path| path.split_once('-'));
    path.ends_with(".beam") && application.is_some_and(|(name, _)| !is_platform(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Digest;
    use crate::manifest::{EntryKind, Mode};

    fn manifest(files: &[(&str, &str)]) -> Manifest {
        let entries = files.iter().chain([&("releases/1.0/shop.rel", "")]).map(|(path, content)| {
            let kind = EntryKind::File {
                mode: Mode::from_bits(0o644),
                size: 3,
                digest: Digest::of(content.as_bytes()),
            };
            ManifestEntry { path: path.parse().unwrap(), kind }
        });
        Manifest::new("shop".parse().unwrap(), "1.0".parse().unwrap(), entries.collect()).unwrap()
    }

    #[test]
    fn only_a_change_of_the_apps_modules_leaves_the_start_as_it_is() {
        let files = [
            ("erts-13/bin/beam.smp", SameStart::Nothing),
            ("lib/kernel-8/ebin/logger.beam", SameStart::Nothing),
            ("lib/elixir-1/ebin/Elixir.Config.beam", SameStart::Runtime),
            ("releases/1.0/vm.args", SameStart::Runtime),
            ("releases/COOKIE", SameStart::Runtime),
            ("lib/shop-1/priv/site.config", SameStart::Runtime),
            ("lib/shop-1/ebin/shop.beam", SameStart::AllButModules),
        ];
        let with =
            |changed| manifest(&files.map(|(path, _)| (path, if path == changed { "new" } else { "old" })));
        for (changed, expected) in files {
            let next = with(changed).with_version(&"1.0+g1".parse().unwrap()).unwrap();
            assert_eq!(SameStart::between(&with(""), &next), expected, "{changed}");
        }
        assert_eq!(SameStart::between(&manifest(&[]), &manifest(&[])), SameStart::Nothing);
    }
}
