//! Replaces the release's distribution settings with those from `[distribution]` in the spec.

use super::arguments::{VmArguments, file_of, of_variable};
use super::modules::LinkCode;
use super::script::ErlexecTask;
use super::slot;
use crate::root::peer_list::OwnAppIdentity;
use relupd_core::spec::{BIND_VARIABLE, DistributionMode, MODE_VARIABLE};
use relupd_host::launcher::error::{LaunchError, io_error};
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::Command;

/// Ignored by OTP. It lets the daemon detect that the host's address has changed since the VM started.
pub(crate) const ADDRESS_FLAG: &str = "-relupd_address";

/// Gives `relupd_cluster` the path of the peer list, and the release's own distribution module or `none`.
const PEER_LIST_FLAG: &str = "-relupd_peer_list";

/// `erlexec` puts the first before the arguments, and the others after them.
pub(crate) const FLAG_VARIABLES: [&str; 3] = ["ERL_AFLAGS", "ERL_FLAGS", "ERL_ZFLAGS"];

const REPLACED: [&str; 8] = [
    "-name",
    "-sname",
    "-proto_dist",
    "-epmd_module",
    "-no_epmd",
    "-dist_listen",
    "-ssl_dist_opt",
    "-ssl_dist_optfile",
];

/// Flags that are kept as long as the release's own distribution is.
const OF_PLAIN: [&str; 4] = ["-setcookie", "-nocookie", "-start_epmd", "-erl_epmd_port"];

pub(super) fn mode() -> DistributionMode {
    let mode = env::var(MODE_VARIABLE).ok().and_then(|word| DistributionMode::of_word(&word));
    mode.unwrap_or(DistributionMode::Release)
}

/// Start scripts run helper VMs, for example to get the host name. An epmd started by one would never exit.
pub(super) fn for_helpers(task: &ErlexecTask) -> &'static [&'static str] {
    let starts_no_app = matches!(task, ErlexecTask::Identify | ErlexecTask::Evaluate { .. });
    if mode().is_closed() || starts_no_app || env::var_os(BIND_VARIABLE).is_some() {
        &["-start_epmd", "false", "-dist_listen", "false"]
    } else {
        &[]
    }
}

/// Returns the arguments for the VM that `command` starts. With TLS, its boot script must be a copy from `boot_script`.
pub(super) fn take_over(
    mode: DistributionMode,
    given: VmArguments,
    command: &mut Command,
    peer_list: &Path,
    modules: &mut LinkCode,
) -> Result<VmArguments, LaunchError> {
    if mode == DistributionMode::Release {
        return Ok(given);
    }
    let mut all = with_variables(given, command)?;
    let identity = mode.has_tls().then(|| OwnAppIdentity::read(peer_list, slot::own())).transpose();
    let identity = identity.map_err(|source| io_error("read", peer_list, source))?;
    let plain =
        format!("{}_dist", all.value("-proto_dist").map_or("inet_tcp".into(), |own| own.to_string_lossy()));
    replace(&mut all, mode, identity.as_ref());
    if let Some(identity) = identity {
        if !sets_partition_rule(&all, command) {
            all.flags.extend(["-kernel", PARTITION_RULE, "false"].map(OsString::from));
        }
        let plain = if mode.is_closed() { "none" } else { &plain };
        all.flags.extend([PEER_LIST_FLAG.into(), peer_list.into(), plain.into()]);
        let options =
            modules.tls_options().map_err(|source| io_error("prepare TLS with", peer_list, source))?;
        all.set("-ssl_dist_optfile", &options);
        command.env("RELEASE_NODE", identity.name);
    }
    Ok(all)
}

/// With this setting, `global` responds to each lost or refused connection by dropping others, so a host that joins or
/// leaves would partition the remaining nodes. relupd maintains the full mesh itself.
const PARTITION_RULE: &str = "prevent_overlapping_partitions";

/// Whether the app sets it explicitly, in which case a flag would override the app's choice.
fn sets_partition_rule(all: &VmArguments, command: &Command) -> bool {
    let words: Vec<&OsStr> = command.get_args().chain(all.flags.iter().map(OsString::as_os_str)).collect();
    // The VM cannot read such a file either, so one that is unreadable sets nothing.
    let files = words
        .windows(2)
        .filter(|pair| pair[0] == "-config")
        .filter_map(|pair| std::fs::read(file_of(pair[1])).ok());
    let is_in = |file: Vec<u8>| {
        String::from_utf8_lossy(&file)
            .lines()
            .any(|line| line.split('%').next().unwrap_or_default().contains(PARTITION_RULE))
    };
    words.iter().any(|word| *word == PARTITION_RULE) || files.into_iter().any(is_in)
}

/// Moves the flags that `erlexec` would take from variables into the arguments, where they can be edited.
pub(super) fn with_variables(given: VmArguments, command: &mut Command) -> Result<VmArguments, LaunchError> {
    let mut read = |path: &Path| std::fs::read(path).map_err(|source| io_error("read", path, source));
    let [before, after, last] = FLAG_VARIABLES.map(|name| {
        command.env_remove(name);
        of_variable(env::var_os(name))
    });
    let mut all = VmArguments::default();
    for part in [before, given.into_vec(), after, last] {
        let VmArguments { flags, extra } = VmArguments::expand(part, &mut read)?;
        all.flags.extend(flags);
        all.extra.extend(extra);
    }
    Ok(all)
}

fn replace(all: &mut VmArguments, mode: DistributionMode, identity: Option<&OwnAppIdentity>) {
    REPLACED.iter().for_each(|flag| all.remove_all(flag));
    if mode.is_closed() {
        OF_PLAIN.iter().for_each(|flag| all.remove_all(flag));
    }
    let mut add = |words: &[&str]| all.flags.extend(words.iter().map(OsString::from));
    if mode.is_closed() {
        add(&["-start_epmd", "false", "-nocookie"]);
    }
    // Without a protocol, not even the app itself can start distribution.
    let Some(OwnAppIdentity { name, address, .. }) = identity else { return add(&["-proto_dist", "none"]) };
    add(&[if name.contains(['.', ':']) { "-name" } else { "-sname" }, name]);
    add(&["-epmd_module", "relupd_cluster", ADDRESS_FLAG, &address.to_string()]);
    add(&["-proto_dist", if address.is_ipv6() { "inet6_tls" } else { "inet_tls" }]);
    if !mode.is_closed() {
        // OTP tries the last protocol first.
        add(&["relupd_plain"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mode_both_keeps_a_cookie_and_every_mode_keeps_other_flags() {
        let replaced = |mode, name: &str, address: &str| {
            let flags = of_variable(Some(
                "-sname old -setcookie a@b x +S 2 -proto_dist inet6_tcp -setcookie y".into(),
            ));
            let mut all = VmArguments { flags, extra: Vec::new() };
            let identity = address.parse().ok().map(|address| OwnAppIdentity {
                name: name.to_owned(),
                address,
                port: 7410,
            });
            replace(&mut all, mode, identity.as_ref());
            all.flags.join(" ".as_ref()).into_string().unwrap()
        };
        assert_eq!(
            replaced(DistributionMode::Off, "", ""),
            "+S 2 -start_epmd false -nocookie -proto_dist none"
        );
        let tls = replaced(DistributionMode::Tls, "shop@fd00::1", "fd00::1");
        assert!(
            tls.contains("-name shop@fd00::1") && tls.ends_with("inet6_tls") && !tls.contains("setcookie"),
            "{tls}"
        );
        let both = replaced(DistributionMode::Both, "shop@web", "10.0.0.1");
        assert!(both.starts_with("-setcookie a@b x +S 2 -setcookie y -sname shop@web"), "{both}");
    }

    #[test]
    fn an_app_that_sets_the_partition_rule_keeps_it() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("sys.config");
        let sets = |flags: &str, configuration: &str| {
            std::fs::write(&config, configuration).unwrap();
            let flags = of_variable(Some(format!("{flags} -config {}", config.display()).into()));
            sets_partition_rule(&VmArguments { flags, extra: Vec::new() }, &Command::new("erlexec"))
        };
        assert!(!sets("", "[]. % prevent_overlapping_partitions"));
        assert!(sets("", "[{kernel, [{prevent_overlapping_partitions, true}]}]."));
        assert!(sets("-kernel prevent_overlapping_partitions true", "[]."));
    }
}
