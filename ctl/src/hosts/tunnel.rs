//! The ssh account for CI and teammates, which can only forward to the API.

use super::facts::{Status, TunnelFacts};
use super::setup::node::Node;
use super::shell::Shell;
use crate::error::Context as _;
use crate::files;
use data_encoding::BASE64;
use relupd_core::{Message, ensure, message};
use std::collections::BTreeSet;
use std::path::Path;

pub(crate) const USER: &str = "relupd-tunnel";

const ACCOUNT: &str = include_str!("scripts/tunnel-account.sh");
const RELOAD: &str = include_str!("scripts/reload-sshd.sh");

/// Returns the keys without their comments.
pub(crate) fn read_keys(path: &Path) -> anyhow::Result<String> {
    keys(&files::read_text(path)?).with_context(|| {
        message!(
            "cannot use {}", path.display(); hint: "pass the .pub file that `ssh-keygen -t ed25519` writes"
        )
    })
}

/// No error quotes the text, which may be a private key.
fn keys(text: &str) -> anyhow::Result<String> {
    ensure!(!text.contains("PRIVATE KEY"), "it is a private key");
    let mut keys = String::new();
    for (index, line) in text.lines().enumerate() {
        let mut words = line.split_whitespace();
        let Some(kind) = words.next().filter(|word| !word.starts_with('#')) else { continue };
        let encoded = words.next().unwrap_or_default();
        let is_key = BASE64.decode(encoded.as_bytes()).is_ok_and(|key| is_public_key(kind, &key));
        ensure!(is_key, "line {} is not an OpenSSH public key", index + 1);
        keys += &format!("{kind} {encoded}\n");
    }
    ensure!(!keys.is_empty(), "it has no key");
    Ok(keys)
}

/// A key is a sequence of fields, each preceded by its length. The first repeats the kind (RFC 4253, 6.6).
fn is_public_key(kind: &str, mut key: &[u8]) -> bool {
    let mut fields = Vec::new();
    while let Some((length, rest)) = key.split_first_chunk() {
        let Some((field, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize) else {
            return false;
        };
        fields.push(field);
        key = rest;
    }
    key.is_empty() && fields.len() > 1 && fields[0] == kind.as_bytes()
}

/// The names of the cluster's nodes that are not among `reached`. A context may know only some of the hosts.
pub(crate) fn unreached(cluster: &Status, reached: &[Node]) -> Vec<String> {
    let names = cluster.nodes.iter().map(|node| node.name.clone());
    let mut names = Vec::from_iter(names.filter(|name| reached.iter().all(|node| node.name != *name)));
    names.sort();
    names
}

/// `None` if the key is replaced on every node.
pub(crate) fn not_replaced(unreached: &[String]) -> Option<Message> {
    if unreached.is_empty() {
        return None;
    }
    Some(message!(
        "the new CI key does not reach {}, where any earlier key still works", unreached.join(", ");
        hint: "once you can reach such a host, run `relupctl setup USER@HOST`; remove one that is gone \
         with `relupctl node remove NODE`"
    ))
}

/// Where the account on one host may forward to, in a cluster whose nodes have these addresses.
pub(crate) fn destinations(host: &TunnelFacts, nodes: &[String]) -> BTreeSet<String> {
    nodes.iter().cloned().chain(host.former_address.map(|address| address.to_string())).collect()
}

pub(crate) async fn allow(shell: &Shell, keys: &str, destinations: BTreeSet<String>) -> anyhow::Result<()> {
    let addresses = Vec::from_iter(destinations).join(" ");
    let bytes = keys.len().to_string();
    let allowed = shell.run(ACCOUNT, &[&addresses, &bytes, RELOAD], keys.as_bytes()).await;
    allowed.map(drop).with_context(|| format!("cannot set the keys of {USER}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_public_keys_are_accepted() {
        let key = format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{}", "A".repeat(43));
        assert_eq!(
            keys(&format!("# CI\r\n\r\n  {key} ci@example\r\n{key}")).unwrap(),
            format!("{key}\n{key}\n")
        );
        let private = "-----BEGIN OPENSSH PRIVATE KEY-----\nb3Bl";
        for bad in [
            "",
            private,
            &key[..key.len() - 4],
            &format!("command=\"sh\" {key}"),
            &key.replacen("ed25519", "rsa", 1),
        ] {
            assert!(keys(bad).is_err(), "{bad}");
        }
    }

    /// Like sshd 10.5, it prints names in mixed case, and needs whatever a Match block may test. `$FIRST` is a setting
    /// that an earlier block makes for the ports that match `$PORTS`.
    const HOST: &str = r#"
        id() { :; }
        sync() { :; }
        ip() { echo '2: eth0 inet 10.0.0.7/24 scope global'; }
        sshd() {
            case $3 in *laddr=1*,lport=2*) ;; *) return 255;; esac
            printf 'ListenAddress [::]:22\nListenAddress 0.0.0.0:2222\n'
            grep -qs Match "$rules" || return 0
            eval "$DURING"
            { case $3 in *lport=$PORTS,*) echo "$FIRST";; esac; cat "$rules"; } | awk '!seen[$1]++ { $1 = $1; print }'
        }"#;

    /// Returns whether the script succeeded, and the contents of all files afterwards.
    fn replace(earlier: bool, input: &str, reload: &str, variables: &[(&str, &str)]) -> (bool, Vec<String>) {
        use std::fs;

        let etc = tempfile::tempdir().unwrap();
        let files = ["relupd/tunnel-keys", "ssh/sshd_config.d/50-relupd-tunnel.conf"]
            .map(|file| etc.path().join(file));
        for file in &files {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            if earlier {
                fs::write(file, "earlier").unwrap();
            }
        }
        fs::write(etc.path().join("input"), input).unwrap();
        let script = format!("{HOST}\n{}", ACCOUNT.replace("/etc/", &format!("{}/", etc.path().display())));
        let mut sh = std::process::Command::new("sh");
        sh.args(["-ec", &script, "sh", "10.0.0.7:7400", "8", reload]).envs(variables.iter().copied());
        sh.env_remove("SSH_CONNECTION").stdin(fs::File::open(etc.path().join("input")).unwrap());
        let succeeded = sh.output().unwrap().status.success();
        let left = files.iter().flat_map(|file| fs::read_dir(file.parent().unwrap()).unwrap());
        (succeeded, left.map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap()).collect())
    }

    #[test]
    fn the_keys_are_replaced_if_sshd_applies_the_rules_on_one_port_and_forwards_nothing_on_the_other() {
        for first in ["", "AllowTcpForwarding no", "DisableForwarding yes"] {
            let (succeeded, files) = replace(true, "one\ntwo\n", "", &[("PORTS", "2222"), ("FIRST", first)]);
            assert!(succeeded && files.len() == 2, "{first}: {files:?}");
            assert_eq!(files[0], "one\ntwo\n");
            assert!(files[1].contains("PermitOpen 10.0.0.7:7400"));
        }
    }

    #[test]
    fn any_failure_leaves_the_earlier_keys_and_rules() {
        let whole = "one\ntwo\n";
        for (input, reload, variables) in [
            ("one\n", "", vec![]),
            (whole, "exit 1", vec![]),
            (whole, "", vec![("DURING", "return 255")]),
            (whole, "", vec![("DURING", "kill -TERM $$")]),
            (whole, "", vec![("PORTS", "2222"), ("FIRST", "PermitOpen any")]),
            (whole, "", vec![("PORTS", "*"), ("FIRST", "AllowTcpForwarding no")]),
        ] {
            let earlier = vec!["earlier".to_owned(); 2];
            assert_eq!(replace(true, input, reload, &variables), (false, earlier), "{variables:?}");
            assert_eq!(replace(false, input, reload, &variables), (false, Vec::new()), "{variables:?}");
        }
    }

    /// Prints its port. Like sshd, it closes its socket some time after SIGHUP, and listens again some time later.
    #[cfg(target_os = "linux")]
    const SLOW_SSHD: &str = r#"
        use IO::Socket::INET;
        my ($port, $reloads) = (0, 0);
        $SIG{HUP} = sub { $reloads++ };
        $| = 1;
        for my $round (0, 1) {
            my $socket = IO::Socket::INET->new(LocalAddr => "127.0.0.1", LocalPort => $port, Listen => 5) or die $!;
            $port = $socket->sockport;
            print "$port\n" if !$round;
            select undef, undef, undef, 0.02 while $reloads == $round;
            select undef, undef, undef, 0.3;
            close $socket;
            select undef, undef, undef, 0.3;
            open my $mark, ">", $ARGV[0] or die $!;
        }"#;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_reload_ends_only_when_sshd_listens_again() {
        use tokio::io::{AsyncBufReadExt as _, BufReader};
        use tokio::process::Command;

        let directory = tempfile::tempdir().unwrap();
        let reloaded = directory.path().join("reloaded");
        let mut perl = Command::new("perl");
        perl.args(["-e", SLOW_SSHD]).arg(&reloaded).stdout(std::process::Stdio::piped()).kill_on_drop(true);
        let (mut sshd, mut port) = (perl.spawn().unwrap(), String::new());
        BufReader::new(sshd.stdout.take().unwrap()).read_line(&mut port).await.unwrap();
        let pid = sshd.id().unwrap();
        let script = format!(
            "systemctl() {{ case $1 in show) echo {pid};; try-*) kill -HUP {pid};; *) return 3;; esac; }}\n{RELOAD}"
        );
        assert!(Command::new("sh").args(["-ec", &script]).status().await.unwrap().success());
        assert!(reloaded.exists());
        std::net::TcpStream::connect(format!("127.0.0.1:{}", port.trim())).unwrap();
    }
}
