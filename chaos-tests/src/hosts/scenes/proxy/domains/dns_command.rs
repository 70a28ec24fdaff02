//! The program at `https.dns_command`, which only logs its arguments.

/// The values of the secret, which tell the command what to do.
pub(super) const FAILS: &str = "token-that-fails";
pub(super) const HANGS: &str = "token-that-hangs";
pub(super) const WORKS: &str = "token-that-works";

pub(super) const SCRIPT: &str = r#"#!/bin/sh
case $1-$DNS_TOKEN in
    present-*fails) echo "the provider rejects $DNS_TOKEN" >&2; exit 3 ;;
    present-*hangs) exec sleep 1234 ;;
    *works) echo "$(id -un) $*" >>"$DATA/dns.log" ;;
esac
"#;
