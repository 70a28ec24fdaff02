//! Asks which of a backup's operators a restore keeps. A key that was revoked after the backup would work again.

use crate::output::OutputFormat;
use crate::prompt::confirm::agrees;
use relupd_core::state::ClusterState;
use relupd_core::{Message, bail, ensure};

const ALL: &str = "all";
const NONE: &str = "none";

/// Returns the names to keep. `given` is the value of `--keep-operators`.
pub(crate) async fn choose(
    backup: &ClusterState,
    given: &[String],
    may_ask: bool,
    format: OutputFormat,
) -> anyhow::Result<Vec<String>> {
    let operators = &backup.authority.operators;
    let names = Vec::from_iter(operators.keys().cloned());
    if !given.is_empty() {
        let kept = named(&names, given)?;
        for name in &names {
            format.note(format!("{} operator {name}", if kept.contains(name) { "keep" } else { "revoke" }));
        }
        return Ok(kept);
    }
    ensure!(
        names.is_empty() || may_ask,
        "nothing was restored: the keys of the backup's operators would work again, even if you have revoked them since";
        hint: "pass `--keep-operators {}` without those that must stay revoked, or `--keep-operators none`", names.join(",")
    );
    let mut kept = Vec::new();
    for operator in operators.values() {
        let (name, added) = (&operator.name, operator.added_at.strftime("%Y-%m-%d").to_string());
        let role = format!("{:?}", operator.role).to_lowercase();
        if agrees(format!("Keep operator {name} ({role}, added {added})? [y/N] ")).await? {
            kept.push(name.clone());
        }
    }
    Ok(kept)
}

/// An operator's name takes precedence over `all` and `none`.
fn named(operators: &[String], given: &[String]) -> Result<Vec<String>, Message> {
    let Some(unknown) = given.iter().find(|name| !operators.contains(name)) else {
        return Ok(given.to_vec());
    };
    match given {
        [only] if only == ALL => Ok(operators.to_vec()),
        [only] if only == NONE => Ok(Vec::new()),
        _ => bail!(
            "the backup has no operator {unknown:?}";
            hint: "pass {ALL}, {NONE}, or some of these: {}", operators.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_takes_names_all_or_none() {
        let list = |text: &str| Vec::from_iter(text.split(',').map(str::to_owned));
        let kept = |given: &str| named(&list("ada,ci"), &list(given)).ok().map(|kept| kept.join(","));
        for (given, expected) in [
            ("ci", Some("ci")),
            ("all", Some("ada,ci")),
            ("none", Some("")),
            ("bob", None),
            ("ada,all", None),
        ] {
            assert_eq!(kept(given).as_deref(), expected, "{given}");
        }
    }
}
