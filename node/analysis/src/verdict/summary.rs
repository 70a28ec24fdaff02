//! The parts of a verdict's line that say what a hot upgrade does, and what could not be checked.

use super::inputs::Inputs;
use relupd_release::function::source_name;
use relupd_release::verdict::count;

/// For example, `4 modules` and `2 LiveViews remount`.
pub(super) fn of_hot_upgrade(Inputs { changes, vm, .. }: Inputs<'_>) -> Vec<String> {
    let loads = changes.loads.iter().filter(|load| !load.is_rebuilt);
    let (protocols, loaded): (Vec<_>, Vec<_>) = loads.partition(|load| load.is_protocol);
    let modules = loaded.len() + changes.removes.len() + changes.by_appup.len();
    let by = if changes.is_shipped { " by the release's own relup" } else { "" };
    let mut parts = vec![count(modules as u64, "module", "modules") + by];
    if !protocols.is_empty() {
        parts.push(count(protocols.len() as u64, "protocol", "protocols"));
    }
    if changes.has_new_assets {
        parts.push("the asset manifest".to_owned());
    }
    let converted = changes.conversions.iter().filter_map(|module| vm.processes.get(module)).sum();
    for (number, one, several) in [
        (converted, "process converts its state", "processes convert their state"),
        (vm.views, "LiveView remounts", "LiveViews remount"),
        (vm.jobs.len() as u64, "job finishes first or is retried", "jobs finish first or are retried"),
        (vm.channels, "channel or socket reconnects", "channels or sockets reconnect"),
    ] {
        if number > 0 {
            parts.push(count(number, one, several));
        }
    }
    parts
}

pub(super) fn not_inspected(inputs: Inputs<'_>) -> Vec<String> {
    let Inputs { changes, vm, .. } = inputs;
    if !inputs.is_inspected {
        return vec!["the VM".to_owned()];
    }
    let mut parts = unknown_children(inputs);
    if vm.holders.is_none() && !changes.is_shipped {
        parts.push("the holders".to_owned());
    }
    if vm.boot.is_none() && !changes.boot.is_empty() {
        parts.push("the boot, of which the VM has no record".to_owned());
    }
    parts.extend(vm.skipped.iter().cloned());
    for (module, number) in &vm.opaque {
        parts.push(format!("{} in {}", count(*number, "process", "processes"), source_name(module)));
    }
    parts
}

pub(super) fn unknown_children(inputs: Inputs<'_>) -> Vec<String> {
    let names = inputs.vm.unknown_children.iter();
    names.map(|name| format!("{name} in `restart_children`, which no supervisor can restart")).collect()
}
