//! Checks that nothing of a released interface is gone, so that programs written against it keep working.
//! `released.txt` has one line for each item. `make test` runs this, and a release adds its new items:
//!
//! ```text
//! RECORD_INTERFACE=1 make check TESTS=interface::
//! ```
//!
//! To withdraw an item, delete its lines, and add an upgrade step to the changelog.

mod api;
mod commands;
pub(crate) mod keys;

use clap::CommandFactory as _;
use regex::Regex;
use std::collections::BTreeSet;
use std::{env, fs};

const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/interface/released.txt");

/// A scrape leaves out the metrics that have no series yet, so the names are taken from the registry's debug output.
fn metrics() -> Vec<String> {
    let registry = format!("{:?}", relupd::telemetry::Metrics::new());
    let prefix = &Regex::new(r#"Prefix\("(\w+)""#).unwrap().captures(&registry).unwrap()[1];
    let name = Regex::new(r#"Descriptor \{ name: "(\w+)""#).unwrap();
    name.captures_iter(&registry).map(|groups| format!("metric {prefix}_{}", &groups[1])).collect()
}

fn current() -> BTreeSet<String> {
    let mut items = BTreeSet::new();
    items.extend(api::items());
    items.extend(commands::items(crate::cli::Cli::command()));
    items.extend(commands::items(relupd::cli::Arguments::command()));
    items.extend(keys::items());
    items.extend(metrics());
    items
}

#[test]
fn nothing_that_was_released_is_gone() {
    let current = current();
    let released = fs::read_to_string(RELEASED).unwrap();
    let gone: Vec<&str> = released.lines().filter(|item| !current.contains(*item)).collect();
    assert!(gone.is_empty(), "a released version has these, so restore them:\n{}", gone.join("\n"));
    if env::var_os("RECORD_INTERFACE").is_some() {
        fs::write(RELEASED, Vec::from_iter(current).join("\n") + "\n").unwrap();
    }
}

#[test]
fn every_kind_of_item_is_recorded() {
    let released = fs::read_to_string(RELEASED).unwrap();
    for item in [
        "api App.editable_spec = 13 Optional String",
        "api Method.METHOD_UNSPECIFIED = 0",
        "command relupctl release remove",
        "command relupctl deploy --yes",
        "command relupctl --output=json",
        "command relupd --config VALUE",
        "config metrics.listen",
        "metric relupd_webhook_failing",
        "spec build.image",
        "spec health.check.headers",
        "spec upgrade.already_unhealthy",
        "spec upgrade.checks.native-libraries",
        "spec upgrade.old_code = \"kill\"",
    ] {
        assert!(released.lines().any(|line| line == item), "{item}");
    }
}
