//! Formats the result of generating a relup.

use super::checks::reasons_text;
use crate::output::human;
use relupd_proto::api::v1::{self, MissingAppup};

pub(crate) fn derived_text(derived: &v1::DeriveRelupResponse, verbose: bool) -> String {
    let v1::Release { name, version, .. } = derived.release.clone().unwrap_or_default();
    let appups = match derived.by_appup.as_slice() {
        [] => String::new(),
        some => format!(", with the appup of {}", some.join(", ")),
    };
    let reasons = match reasons_text(&derived.reasons) {
        Some(text) if verbose => text + "\n",
        Some(_) | None => String::new(),
    };
    format!(
        "{}\n{reasons}derived a relup for {name} between {} and {version}{appups}",
        derived.verdict, derived.from
    )
}

pub(crate) fn made_text(made: &v1::MakeRelupResponse, from: &[String], verbose: bool) -> String {
    match &made.release {
        Some(release) => format!(
            "generated a relup for {} {}: from {} and back (digest {}, was {})",
            release.name,
            release.version,
            from.join(", "),
            human::digest(&release.manifest, verbose),
            human::digest(&release.pushed_manifest, verbose)
        ),
        None => made.missing.iter().map(missing_text).collect::<Vec<_>>().join("\n\n"),
    }
}

fn missing_text(appup: &MissingAppup) -> String {
    let MissingAppup { application, from, to, template } = appup;
    format!(
        "application {application} ({from} -> {to}) has no appup; template for {application}.appup:\n\n{template}"
    )
}
