//! Recognizes a failed boot that would have worked without relupd.

use relupd_core::spec::DistributionMode;
use relupd_core::{Message, message};

/// What OTP, Elixir and libcluster report if code needs a node name or epmd, or starts distribution itself.
const NEEDS_DISTRIBUTION: [&str; 9] = [
    "LocalEpmd",
    "local_epmd",
    "nodistribution",
    "distribution_not_started",
    "net_kernel",
    "not_alive",
    "not alive",
    "distributed node",
    "Protocol 'none'",
];

const READ_ONLY: [&str; 2] = ["erofs", "read-only file system"];

const DENIED: [&str; 2] = ["eacces", "permission denied"];

/// Adds what relupd has changed to the summary of a VM's last `output`, if that may be the cause.
pub(super) fn explain(output: &str, mode: DistributionMode) -> Message {
    let has = |words: &[&str]| words.iter().any(|word| output.contains(word));
    let own = "set `distribution.mode = \"release\"` in the spec, or in its [env.local] for --local";
    let failure = message!("the VM exited during boot: {output}");
    if mode == DistributionMode::Off && has(&NEEDS_DISTRIBUTION) {
        failure.with_hint(format!("relupd has turned Erlang distribution off; if the app needs it, {own}"))
    } else if mode.has_tls() && (has(&NEEDS_DISTRIBUTION) || has(&["epmd_module"])) {
        failure.with_hint(format!(
            "relupd has started Erlang distribution over TLS; if the app starts or configures it itself, {own}"
        ))
    } else if mode.has_tls() && has(&["already_started", "already started"]) {
        failure.with_hint("in an overlap, the old instance may still have a global name; if so, set `upgrade.restart = \"stop\"`")
    } else if has(&READ_ONLY) || (has(&DENIED) && has(&["/versions/"])) {
        failure.with_hint(
            "under relupd, an app cannot write in its release; write to the working directory, or list the path in \
             `paths.writable`",
        )
    } else {
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DistributionMode::{Off, Release, Tls};

    #[test]
    fn only_a_change_that_relupd_made_is_named() {
        let no_name = "{{:shutdown, {:failed_to_start_child, :net_kernel, {:EXIT, :nodistribution}}}";
        for (output, mode, hint) in [
            (no_name, Off, "turned Erlang distribution off"),
            (no_name, Release, ""),
            (
                "no match of right hand side value: {:error, :address} lib/strategy/local_epmd.ex:34",
                Tls,
                "over TLS",
            ),
            ("Could not start distributed node: {:already_started, #PID<0.9.0>}", Tls, "over TLS"),
            (
                "could not make directory \"/opt/shop/versions/1/logs\": permission denied",
                Tls,
                "paths.writable",
            ),
            ("{listen,eacces}", Off, ""),
            ("no database", Off, ""),
        ] {
            let hints = String::from_iter(explain(output, mode).hints());
            assert!(hints.contains(hint) && hints.is_empty() == hint.is_empty(), "{output}: {hints}");
        }
    }
}
