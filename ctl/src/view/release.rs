//! Formats the lists of releases and of quarantines.

use crate::output::{human, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn releases_text(releases: &[v1::Release], now: Timestamp, verbose: bool) -> String {
    if releases.is_empty() {
        return "no releases yet; run `relupctl deploy` in your project".to_owned();
    }
    let mut table = table(&["release", "version", "relup from", "size", "pushed", "digest"]);
    for release in releases {
        table.add_row([
            release.name.clone(),
            version_and_users(release),
            human::or_dash(&relups(release)),
            human::size(release.size),
            human::ago(release.pushed_at.as_ref(), now),
            human::digest(&release.manifest, verbose),
        ]);
    }
    let refused = releases.iter().filter(|release| !release.quarantined.is_empty());
    let refused: Vec<String> =
        refused.map(|release| format!("{} {}", release.name, release.version)).collect();
    if refused.is_empty() {
        return table.text();
    }
    format!("{}\n\nquarantined: {} (see `relupctl quarantine list`)", table.text(), refused.join(", "))
}

fn version_and_users(release: &v1::Release) -> String {
    if release.only_for.is_empty() {
        return release.version.clone();
    }
    format!("{} (only for {})", release.version, release.only_for.join(", "))
}

/// The versions that it has a relup from. Whether a derived one is hot is decided in each plan.
fn relups(release: &v1::Release) -> String {
    let own = release.hot_up_from.iter().filter(|version| !release.derived_from.contains(version)).cloned();
    let derived = release.derived_from.iter().map(|version| format!("{version} (derived)"));
    own.chain(derived).collect::<Vec<_>>().join(", ")
}

pub(crate) fn quarantines_text(quarantines: &[v1::Quarantine], now: Timestamp, verbose: bool) -> String {
    if quarantines.is_empty() {
        return "no releases are quarantined".to_owned();
    }
    let text = |quarantine: &v1::Quarantine| {
        format!(
            "{} {} was quarantined by rollout {}, {}: {}\n  hint: to allow it again, run `relupctl quarantine lift {}`",
            quarantine.name,
            quarantine.version,
            quarantine.rollout,
            human::ago(quarantine.since.as_ref(), now),
            quarantine.reason,
            human::digest(&quarantine.digest, verbose)
        )
    };
    quarantines.iter().map(text).collect::<Vec<_>>().join("\n")
}
