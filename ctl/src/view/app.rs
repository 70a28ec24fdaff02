//! Formats apps.

use super::node::{instances_text, running};
use crate::output::{fields, human, table};
use relupd_proto::api::v1;

pub(crate) fn apps_table(apps: &[v1::App]) -> String {
    if apps.is_empty() {
        return "no apps yet; run `relupctl deploy` in your project".to_owned();
    }
    let mut table = table(&["app", "version", "desired", "running", "healthy", "rollout"]);
    for app in apps {
        let (healthy, expected) = super::site::healthy_instances(app);
        table.add_row([
            app.name.clone(),
            human::or_dash(&app.current),
            desired(app).to_owned(),
            versions(&app.instances),
            format!("{healthy} of {expected}"),
            human::or_dash(&app.rollout),
        ]);
    }
    let commits = apps
        .iter()
        .filter_map(|app| Some(format!("{} is at {}", app.name, human::commit(app.commit.as_ref()?))));
    [table.text(), commits.collect::<Vec<_>>().join("\n")].join("\n\n").trim_end().to_owned()
}

const fn desired(app: &v1::App) -> &'static str {
    match app {
        v1::App { being_removed: true, .. } => "removed",
        v1::App { running: true, maintenance: Some(_), .. } => "running, in maintenance",
        v1::App { running: true, .. } => "running",
        v1::App { maintenance: Some(_), .. } => "stopped, in maintenance",
        v1::App { .. } => "stopped",
    }
}

/// The number of nodes per version, e.g. `0.1.0 on 2, unknown on 1`.
pub(crate) fn versions(instances: &[v1::Instance]) -> String {
    let mut counts: Vec<(String, usize)> = Vec::new();
    for instance in instances {
        let runs = running(instance);
        match counts.iter_mut().find(|(known, _)| *known == runs) {
            Some((_, count)) => *count += 1,
            None => counts.push((runs, 1)),
        }
    }
    let texts: Vec<String> = counts.iter().map(|(runs, count)| format!("{runs} on {count}")).collect();
    human::or_dash(&texts.join(", "))
}

pub(crate) fn app_text(app: &v1::App, verbose: bool) -> String {
    let mut head = vec![
        ("app", app.name.clone()),
        ("release", app.release.clone()),
        ("version", human::or_dash(&app.current)),
    ];
    head.extend(app.commit.as_ref().map(|commit| ("commit", human::commit(commit))));
    head.extend([("desired", desired(app).to_owned()), ("rollout", human::or_dash(&app.rollout))]);
    if let Some(v1::Maintenance { by, since, .. }) = &app.maintenance {
        head.push(("maintenance", format!("turned on by {by} {}", human::ago(since.as_ref(), human::now()))));
    }
    let head = fields(&head);
    let nodes = if app.instances.is_empty() {
        "no nodes match this app's labels".to_owned()
    } else {
        instances_text("node", |instance| instance.node_name.as_str(), &app.instances, verbose)
    };
    let derived = derived_text(&app.derived).map(|text| format!("\n\nderived:\n{text}")).unwrap_or_default();
    format!("{head}\n\n{nodes}{derived}\n\nspec:\n{}", relupd_core::spec::respell(&app.spec).trim())
}

/// A line for each value, with its reason. `None` if there is none.
pub(crate) fn derived_text(values: &[v1::DerivedValue]) -> Option<String> {
    let line =
        |v1::DerivedValue { key, value, reason }: &v1::DerivedValue| format!("  {key} = {value}: {reason}");
    (!values.is_empty()).then(|| Vec::from_iter(values.iter().map(line)).join("\n"))
}
