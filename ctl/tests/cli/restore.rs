//! `setup --restore` checks its file within little memory, and takes no silent host for a lost one.

use crate::encrypted_backup::shell;
use flate2::Compression;
use flate2::write::GzEncoder;
use relupd_core::samples;
use serde_json::json;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

/// Larger than the limit on relupctl's memory.
const LARGE: u64 = 160 << 20;
const MEMORY_KIB: u64 = 128 << 10;

/// The host `new` is bare, and no other name resolves.
const SSH: &str = r#"#!/bin/sh
case " $* " in
*" -G "*) exit 1 ;;
*" new "*SSH_CONNECTION*) printf '\0\nroot\n' ;;
*" new "*"fact hostname"*) printf '\0architecture\0amd64\0systemd\0systemd 252\0interfaces\0[]\0clock\0%s\0' "$(date +%s)" ;;
*) echo 'ssh: Could not resolve hostname' >&2; exit 255 ;;
esac"#;

/// Returns the error. `{}` in `line` stands for the command.
fn restore(home: &Path, line: &str) -> String {
    fs::write(home.join("ssh"), SSH).unwrap();
    fs::set_permissions(home.join("ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    let script =
        format!("ulimit -d {MEMORY_KIB}; {}", line.replace("{}", r#""$0" setup --yes new --restore"#));
    let mut shell = Command::new("sh");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_relupctl")]).current_dir(home).env_clear();
    let output =
        shell.env("HOME", home).env("PATH", format!("{}:/usr/bin:/bin", home.display())).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Ends with a large file of this name.
fn write_archive(path: &Path, files: &[(&str, &str)], large: Option<&str>) {
    let mut archive = tar::Builder::new(GzEncoder::new(File::create(path).unwrap(), Compression::fast()));
    let mut header = tar::Header::new_gnu();
    for (name, content) in files {
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content.as_bytes()).unwrap();
    }
    if let Some(name) = large {
        header.set_size(LARGE);
        archive.append_data(&mut header, name, io::repeat(0).take(LARGE)).unwrap();
    }
    archive.into_inner().unwrap().finish().unwrap();
}

#[test]
fn a_wrong_file_is_refused_without_being_read_into_memory() {
    let home = tempfile::tempdir().unwrap();
    write_archive(&home.path().join("dump"), &[], Some("shop.sql"));
    for (name, start, size) in
        [("huge", &b"\x1f\x8b"[..], 9 << 30), ("gzip", b"\x1f\x8b", 3 << 30), ("disk", b"", 3 << 30)]
    {
        let mut file = File::create(home.path().join(name)).unwrap();
        file.write_all(start).unwrap();
        file.set_len(size).unwrap();
    }
    for (file, expected) in [
        ("dump", r#"it is an archive of "shop.sql""#),
        ("huge", "the limit is"),
        ("gzip", "is damaged"),
        ("disk", "not a gzip file"),
        ("/dev/zero", "not a gzip file"),
    ] {
        let error = restore(home.path(), &format!("{{}} {file}"));
        assert!(error.contains(expected), "{file}: {error}");
    }
}

/// Writes a large backup, and returns the name of its node.
fn write_backup(path: &Path) -> String {
    let mut state = samples::genesis();
    let mut name = String::new();
    for node in state.nodes.values_mut().map(std::sync::Arc::make_mut) {
        let ssh = "root@old.test".to_owned();
        node.host = Some(relupd_core::state::node::HostAddresses { ssh, public: Vec::new() });
        name.clone_from(&node.name);
    }
    let state = json!({ "state": data_encoding::BASE64.encode(&state.encode()) }).to_string();
    let files =
        [("cluster", "A"), ("state", &*state), ("etc/relupd/relupd.toml", "listen = '10.0.0.1:7400'")];
    write_archive(path, &files, Some("store/blobs/large"));
    name
}

#[test]
fn a_file_that_age_has_encrypted_is_checked_before_any_host_is_asked() {
    let home = tempfile::tempdir().unwrap();
    let name = write_backup(&home.path().join("backup"));
    let encrypt = "ssh-keygen -q -t ed25519 -N '' -f key; age-keygen -o other
        age -R key.pub -o backup.age backup; head -c $(($(wc -c <backup.age) - 1)) backup.age >short
        echo '{}' | age -R key.pub -o state.age";
    shell(home.path(), encrypt);
    let is_read = format!("pass `--lost {name}`");
    for (line, expected) in [
        ("{} backup.age --decrypt-with key", is_read.as_str()),
        ("cat backup.age | {} /dev/stdin --decrypt-with key", is_read.as_str()),
        ("{} backup.age", "pass --decrypt-with"),
        ("{} backup.age --decrypt-with other", "not encrypted to the key in other"),
        ("{} short --decrypt-with key", "it is truncated"),
        ("{} state.age --decrypt-with key", "was taken on a host"),
    ] {
        let error = restore(home.path(), line);
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn every_node_of_the_backup_must_be_named_as_lost() {
    let home = tempfile::tempdir().unwrap();
    let name = write_backup(&home.path().join("backup"));
    for line in ["{} backup", "{} backup --lost other", "cat backup | {} /dev/stdin"] {
        let error = restore(home.path(), line);
        assert!(
            error.contains("Could not resolve") && error.contains(&format!("pass `--lost {name}`")),
            "{error}"
        );
    }
    // The next obstacle is that no package was installed with this relupctl.
    let error = restore(home.path(), "{} backup --lost old.test");
    assert!(error.contains("package") && !error.contains("--lost"), "{error}");
}
