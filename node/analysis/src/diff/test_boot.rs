//! Decides whether a test boot of a release could show anything that one of the running release would not.

use crate::libraries::is_platform;
use relupd_release::manifest::Manifest;

/// Whether the releases differ only in the modules of the app and its dependencies, which a test boot does not load.
#[must_use]
pub fn start_alike(releases: [&Manifest; 2]) -> bool {
    let [one, other] =
        releases.map(|release| release.shipped().filter(|entry| !is_app_module(entry.path.as_str())));
    one.eq(other)
}

fn is_app_module(path: &str) -> bool {
    let application = path.strip_prefix("lib/").and_then(|path| path.split_once('-'));
    path.ends_with(".beam") && application.is_some_and(|(name, _)| !is_platform(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_release::ids::Digest;
    use relupd_release::manifest::{EntryKind, ManifestEntry, Mode};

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
            ("erts-13/bin/beam.smp", false),
            ("lib/kernel-8/ebin/logger.beam", false),
            ("lib/elixir-1/ebin/Elixir.Config.beam", false),
            ("releases/1.0/vm.args", false),
            ("releases/COOKIE", false),
            ("lib/shop-1/priv/site.config", false),
            ("lib/shop-1/ebin/shop.beam", true),
        ];
        let with =
            |changed| manifest(&files.map(|(path, _)| (path, if path == changed { "new" } else { "old" })));
        for (changed, expected) in files {
            let next = with(changed).with_version(&"1.0+g1".parse().unwrap()).unwrap();
            assert_eq!(start_alike([&with(""), &next]), expected, "{changed}");
        }
    }
}
