//! Encrypted backups work with keys from `ssh-keygen` and `age-keygen`, and with the `age` program.

use crate::daemon::{Daemon, Prepared, text};
use crate::terminal;
use relupd_proto::api::v1;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The installed `age-keygen` may write either kind of key, so one of each is in `keys`. `post-quantum.age` is a file
/// that age 1.3.1 has encrypted to that key.
const KEYS: &str = concat!(
    "cp '",
    env!("CARGO_MANIFEST_DIR"),
    "'/tests/cli/keys/* .; mv classic age
    for key in age post-quantum; do sed -n 's/^# public key: //p' $key >$key.pub; done
    ssh-keygen -q -t ed25519 -N '' -f ed25519
    ssh-keygen -q -t ed25519 -N '' -f other"
);

/// It fills more than one of age's chunks of 64 KiB.
fn state() -> String {
    "hunter2 ".repeat(10_000)
}

fn daemon() -> Daemon {
    let daemon = Prepared::default()
        .with(v1::BackupClusterResponse { backup: state().into() })
        .with(v1::RestoreClusterResponse::default())
        .listen();
    shell(daemon.directory(), KEYS);
    daemon
}

/// Returns the script's output.
pub(crate) fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// Returns all that the command has printed.
async fn expect(daemon: &Daemon, code: i32, line: &str, expected: &str) -> String {
    let result = daemon.run(&Vec::from_iter(line.split(' '))).await.code(code);
    let printed = text(&result.get_output().stdout) + &text(&result.get_output().stderr);
    assert!(printed.contains(expected), "{line}: {printed}");
    printed
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_opens_the_backup_with_relupctl_and_with_age() {
    let daemon = daemon();
    let directory = daemon.directory();
    shell(directory, "ssh-keygen -q -t rsa -b 2048 -N '' -f rsa");
    let team = format!("\u{feff}# The team\n\n{}", shell(directory, "cat ed25519.pub rsa.pub"));
    fs::write(directory.join("team"), team.replace('\n', "\r\n")).unwrap();
    let backup = "cluster backup backup --encrypt-to team --encrypt-to age.pub";
    expect(&daemon, 0, backup, "encrypted to 3 keys").await;
    assert!(!String::from_utf8_lossy(&fs::read(directory.join("backup")).unwrap()).contains("hunter2"));
    for key in ["ed25519", "rsa", "age"] {
        assert_eq!(shell(directory, &format!("age --decrypt -i {key} backup")), state());
        let private = fs::read_to_string(directory.join(key)).unwrap();
        fs::write(directory.join("windows"), private.replace('\n', "\r\n")).unwrap();
        expect(&daemon, 0, "cluster restore backup --decrypt-with windows", "restored cluster").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_quantum_key_opens_its_backup_but_cannot_be_mixed_with_others() {
    let daemon = daemon();
    expect(&daemon, 0, "cluster backup backup --encrypt-to post-quantum.pub", "encrypted to 1 key").await;
    let stored = String::from_utf8_lossy_owned(fs::read(daemon.directory().join("backup")).unwrap());
    assert_eq!([stored.matches("-> mlkem768x25519 ").count(), stored.matches("-> X25519").count()], [2, 0]);
    for file in ["backup", "post-quantum.age"] {
        expect(
            &daemon,
            0,
            &format!("cluster restore {file} --decrypt-with post-quantum"),
            "restored cluster",
        )
        .await;
    }
    for other in ["age.pub", "ed25519.pub"] {
        let line = format!("cluster backup mixed --encrypt-to post-quantum.pub --encrypt-to {other}");
        expect(&daemon, 1, &line, "take one backup for each kind").await;
        assert!(!daemon.directory().join("mixed").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hint_for_an_ecdsa_key_names_a_command_that_works() {
    let daemon = daemon();
    shell(daemon.directory(), "mkdir .ssh; ssh-keygen -q -t ecdsa -b 384 -N '' -f ecdsa");
    let refusal =
        expect(&daemon, 1, "cluster backup backup --encrypt-to ecdsa.pub", "are not supported").await;
    let command = refusal.split('`').nth(1).unwrap();
    shell(daemon.directory(), &format!("HOME=$PWD; {command} -q -N ''"));
    expect(&daemon, 0, "cluster backup backup --encrypt-to .ssh/relupd-backup.pub", "encrypted to 1 key")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clear_backup_needs_a_flag() {
    let daemon = daemon();
    expect(&daemon, 1, "cluster backup backup", "--unencrypted").await;
    assert!(!daemon.directory().join("backup").exists());
    expect(&daemon, 0, "cluster backup backup --unencrypted", "is not encrypted").await;
    assert_eq!(fs::read_to_string(daemon.directory().join("backup")).unwrap(), state());
    expect(&daemon, 0, "cluster restore backup --decrypt-with age", "is not encrypted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_public_key_is_refused_before_the_daemon_is_asked() {
    let daemon = daemon();
    let directory = daemon.directory();
    shell(directory, "ssh-keygen -q -t ecdsa -N '' -f ecdsa; cat age.pub ecdsa.pub >mixed; rm relupd.sock");
    let private = shell(directory, "sed -n 2p ed25519; tail -n 1 age");
    for (key, expected) in [
        ("ed25519", "it has a private key"),
        ("age", "it has a private key"),
        ("mixed", "line 2: keys of type ecdsa-sha2-nistp256 are not supported"),
        ("missing", "cannot read missing"),
    ] {
        let line = format!("cluster backup backup --encrypt-to other.pub --encrypt-to {key}");
        let printed = expect(&daemon, 1, &line, expected).await;
        assert!(private.lines().all(|secret| !printed.contains(secret)), "{printed}");
        assert!(!directory.join("backup").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_says_what_is_wrong_with_the_key_or_the_file() {
    let daemon = daemon();
    expect(&daemon, 0, "cluster backup backup --encrypt-to age.pub", "encrypted to 1 key").await;
    // The last chunk has 80,000 - 65,536 bytes and a tag of 16, so `chunk` ends exactly between two chunks.
    let damage = "head -c 60 backup >header; size=$(wc -c <backup)
        head -c $((size - 1)) backup >short; head -c $((size - 14480)) backup >chunk
        head -n 3 ed25519 >half; echo state | age --armor -R age.pub >armored";
    shell(daemon.directory(), damage);
    for (arguments, expected) in [
        ("backup", "backup is encrypted"),
        ("backup --decrypt-with other", "not encrypted to the key in other"),
        ("backup --decrypt-with age.pub", "it is a public key"),
        ("backup --decrypt-with ed25519.pub", "it is a public key"),
        ("backup --decrypt-with half", "not a complete private key"),
        ("backup --decrypt-with missing", "cannot read missing"),
        ("header --decrypt-with age", "truncated"),
        ("short --decrypt-with age", "truncated"),
        ("chunk --decrypt-with age", "truncated"),
        ("armored --decrypt-with age", "text format"),
    ] {
        expect(&daemon, 1, &format!("cluster restore {arguments}"), expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_passphrase_of_a_key_is_asked_on_the_terminal_without_echo() {
    let daemon = daemon();
    shell(daemon.directory(), "ssh-keygen -q -t ed25519 -a 1 -N 'open sesame' -f locked");
    expect(&daemon, 0, "cluster backup backup --encrypt-to locked.pub", "encrypted to 1 key").await;
    expect(&daemon, 1, "cluster restore backup --decrypt-with locked", "stdin is not a terminal").await;
    for (passphrase, expected) in
        [("open sesame", "restored cluster"), ("sesame", "passphrase is wrong"), ("", "passphrase is wrong")]
    {
        let line = "cluster restore backup --decrypt-with locked";
        let shown = terminal::answer(&daemon, line, "passphrase for locked: ", &format!("{passphrase}\n"));
        assert!(shown.contains(expected) && !shown.contains("sesame"), "{shown}");
    }
}
