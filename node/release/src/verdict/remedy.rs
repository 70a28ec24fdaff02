//! What would make an upgrade hot.

use super::holder::Holder;
use super::reason::{RestartCause, StartupSubject, Untested};
use crate::function::source_name;

impl RestartCause {
    /// What would make the upgrade hot, if anything would.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let from_appups =
            "raise the version and use a relup from appups, `relupctl release relup --from OLD --to NEW`";
        let condition = "if no consolidated protocol changed";
        Some(match self {
            Self::Erts { .. } | Self::ErtsRebuilt { .. } | Self::Platform { .. } | Self::Rebuilt { .. } => {
                "build both releases with the same installation of Erlang and Elixir".to_owned()
            }
            Self::NoSasl => "add sasl to the release's applications; deploys after that one can be hot".to_owned(),
            Self::HostedConversion { module } | Self::Unconvertible { module } => {
                format!("write an appup that converts the state of {}", source_name(module))
            }
            Self::UnknownRecords { .. } => "compile without no_debug_info, and push both releases from the directory where they were built".to_owned(),
            Self::Application { .. } => format!("{condition}, {from_appups}, which starts and stops applications"),
            Self::Configuration { is_reloaded: true, .. } | Self::Default { .. } => {
                format!("{condition} and the app reads the option each time it needs it, {from_appups}")
            }
            Self::OnLoad { module, loads_nif: false } => format!("write an appup that loads or deletes {}", source_name(module)),
            Self::Startup { module, changed, is_restartable, subject, .. } => {
                let restartable = if *is_restartable { Some(module.as_str()) } else { None };
                startup_remedy(restartable, changed, *subject)
            }
            Self::Untested(_) => "upgrade relupd".to_owned(),
            Self::ReliesOnUntested(Untested { name, module, .. }) => {
                format!("upgrade relupd or {name}, whichever is older; or, at your own risk, add {module} to `safe_modules` in [upgrade]")
            }
            Self::RepeatedConversion { .. } => "remove the conversion that the running release has already made".to_owned(),
            Self::NoDowngrade { .. } => "give code_change a clause for `{down, _}` in the newer release".to_owned(),
            Self::Irreversible { is_upgrade: true } => "add downgrade instructions to the appups and regenerate the relup, set \
                `method = \"restart\"`, or set `relup-down = \"warn\"` in [upgrade.checks]".to_owned(),
            Self::Irreversible { is_upgrade: false } => "add upgrade instructions to the appups, and regenerate the relup".to_owned(),
            Self::RestartsEmulator => "remove the restart instruction from the appup".to_owned(),
            Self::Omitted { .. } => "add the module to the appup, and regenerate the relup".to_owned(),
            Self::NotLoaded { .. } => "raise the application's version and add the module to its appup, or use a derived relup without one".to_owned(),
            Self::Protocols { .. } => "use `relupctl release relup --derive --from OLD --to NEW`".to_owned(),
            Self::NoCodeChange { .. } => "add code_change to the module, or have the appup only load it".to_owned(),
            Self::NativeModule { .. } => "leave this module unchanged and out of the appup".to_owned(),
            Self::Processes { .. } => "start and stop the processes with `apply` in the appup; if a shipped relup already does, set \
                `relup-children = \"warn\"` in [upgrade.checks]".to_owned(),
            Self::RestartsApplication { .. } => "migrate the state in the appup instead".to_owned(),
            Self::Shape { holders, skipped: None, .. } if holders.is_empty() => return None,
            Self::Shape { holders, modules, skipped, .. } => shape_remedy(holders, modules, skipped.is_some()),
            Self::Loop { .. } => "make the loop a generic server for later deploys; or, if a supervisor has started the process, add \
                that child to `restart_children` in [upgrade]".to_owned(),
            Self::Stateful { module, is_work: true, .. } => format!(
                "wait until that work has finished; or, deploy with --hot; or, if it may finish in the old code, add {} to \
                 `safe_modules` in [upgrade]", source_name(module)
            ),
            Self::Stateful { module, is_process, .. } => stateful_remedy(module, *is_process),
            Self::UnknownHolders => "run `relupctl release relup --derive --from OLD --to NEW` again".to_owned(),
            Self::OldCode { .. } => "wait until that process exits, or stop it".to_owned(),
            Self::Fun { .. } | Self::HiddenFun { .. } => "store the fun as `fun M:F/A` or `&M.f/1`, which always calls the current code; later deploys can then be hot".to_owned(),
            Self::Leftover { .. } | Self::OlderVm => "restart the app once; deploys after that can be hot".to_owned(),
            Self::NotInspected { .. } | Self::NotCompared { .. } => "fix that, and plan again".to_owned(),
            Self::StartType { .. }
            | Self::StartKey { .. }
            | Self::NativeCode { .. }
            | Self::Configuration { .. }
            | Self::Assets
            | Self::File { .. }
            | Self::OnLoad { .. }
            | Self::Unreadable { .. }
            | Self::UnknownChunk { .. }
            | Self::CachedQueries { .. }
            | Self::NotRunning
            | Self::Unknown => return None,
        })
    }
}

fn restart_child(module: &str) -> String {
    format!("add the child that runs {} to `restart_children` in [upgrade]", source_name(module))
}

fn stateful_remedy(module: &str, is_process: bool) -> String {
    let name = source_name(module);
    let renew = if is_process {
        restart_child(module)
    } else {
        format!("if the app can refill it, cover {name} with `after_load` in [upgrade]")
    };
    format!(
        "deploy with --hot; or, {renew}; or, if old state is harmless there, add {name} to `safe_modules` in [upgrade]"
    )
}

/// `safe_modules` only suppresses the reason, so a new child would never start. A changed file counts with any appup.
fn startup_remedy(restartable: Option<&str>, changed: &str, subject: StartupSubject) -> String {
    let mut remedies = Vec::new();
    if let Some(module) = restartable {
        remedies.push(format!("{}, unless it is temporary or the top supervisor", restart_child(module)));
    }
    if subject == StartupSubject::Children {
        remedies.push("start and stop the children with `apply` in an appup".to_owned());
        return remedies.join("; or, ");
    }
    if subject == StartupSubject::Code && restartable.is_none() {
        remedies.push("make the change with `apply` in an appup".to_owned());
    }
    let name = source_name(changed);
    remedies.push(format!("if the app can reload it, cover {name} with `after_load` in [upgrade]"));
    remedies.push(format!(
        "if the change can wait until the next restart, add {name} to `safe_modules` in [upgrade]"
    ));
    remedies.join("; or, ")
}

fn shape_remedy(holders: &[(Holder, u64)], modules: &[String], may_have_other_holders: bool) -> String {
    let mut servers = Vec::new();
    for (holder, _) in holders {
        if let Holder::State(module) = holder {
            servers.push(source_name(module));
        }
    }
    // A conversion only reaches the state of a server.
    if servers.len() == holders.len() && !may_have_other_holders {
        return format!(
            "convert the state in code_change of {}; an appup must also `update` it",
            servers.join(" and ")
        );
    }
    let names = Vec::from_iter(modules.iter().map(|module| source_name(module))).join(" and ");
    format!("if the change is harmless there, add {names} to `safe_modules` in [upgrade]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_has_a_remedy_only_if_a_relup_can_reload_it() {
        let remedy =
            |is_reloaded| RestartCause::Configuration { change: String::new(), is_reloaded }.remedy();
        assert!(remedy(true).unwrap().contains("a relup from appups"));
        assert_eq!(remedy(false), None);
    }

    #[test]
    fn a_relup_from_appups_is_no_remedy_if_a_protocol_changed() {
        for cause in [
            RestartCause::Application { name: String::new(), is_added: true },
            RestartCause::Configuration { change: String::new(), is_reloaded: true },
        ] {
            assert!(cause.remedy().unwrap().starts_with("if no consolidated protocol changed"), "{cause:?}");
        }
    }

    #[test]
    fn the_remedy_for_on_load_also_fits_a_removed_module() {
        let cause = RestartCause::OnLoad { module: "shop_tax".to_owned(), loads_nif: false };
        assert_eq!(cause.remedy().unwrap(), "write an appup that loads or deletes shop_tax");
    }
}
