//! A cluster may have specs with keys that this relupctl does not know. No command may overlook such an app.

use crate::answers::{app, instance, node, now};
use crate::daemon::{Daemon, Prepared, relupctl, text};
use assert_cmd::assert::Assert;
use data_encoding::BASE64;
use flate2::Compression;
use flate2::write::GzEncoder;
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_proto::api::v1;
use serde_json::json;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use tempfile::TempDir;

const NEWER_SPEC: &str = "name = 'shop'\nnewer_key = true\n";

/// Answers a login and an inspection without running anything, and records every command.
const SSH: &str = r#"#!/bin/sh
case $* in
-G*) ;;
*"fact hostname"*) echo inspect >>commands; printf '\0'; cat facts ;;
*SSH_CONNECTION*) echo login >>commands; printf '\0\nroot\n' ;;
*) echo "$*" >>commands; exit 1 ;;
esac
"#;

fn error_of(result: Assert) -> String {
    text(&result.code(1).get_output().stderr)
}

fn assert_asks_for_a_newer_relupctl(error: &str) {
    assert!(error.contains("cannot read the spec of app shop: unknown key `newer_key`"), "{error}");
    assert!(error.contains("hint: install a newer relupctl"), "{error}");
}

/// The app runs only on node 1.
fn cluster_with(nodes: Vec<v1::Node>) -> Daemon {
    let instances = vec![v1::Instance { node_id: node(1).id, ..instance(1) }];
    let app = v1::App { spec: NEWER_SPEC.to_owned(), instances, ..app() };
    Prepared::default()
        .with(v1::ListNodesResponse { nodes })
        .with(v1::ListAppsResponse { apps: vec![app.clone()] })
        .with(v1::GetAppResponse { app: Some(app), ..Default::default() })
        .listen()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reboot_is_refused_before_it_logs_in_to_any_host() {
    let daemon = cluster_with(vec![node(4), node(1)]);
    assert_asks_for_a_newer_relupctl(&error_of(daemon.run(&["node", "reboot", "--all", "--yes"]).await));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reboot_needs_only_the_specs_of_the_apps_on_its_hosts() {
    let daemon = cluster_with(vec![node(4)]);
    let error = error_of(daemon.run(&["node", "reboot", "--all", "--yes"]).await);
    assert!(error.contains("cannot log in"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_spec_is_shown_as_it_is() {
    let shown = cluster_with(Vec::new()).run(&["app", "show", "shop"]).await.success();
    assert!(text(&shown.get_output().stdout).contains("newer_key = true"));
}

/// A home directory with a fake ssh, which is also the working directory.
fn laptop() -> TempDir {
    let home = TempDir::new().unwrap();
    let ssh = home.path().join("ssh");
    fs::write(&ssh, SSH).unwrap();
    fs::set_permissions(ssh, fs::Permissions::from_mode(0o755)).unwrap();
    home
}

fn failed_setup(home: &TempDir, options: &[&str]) -> String {
    let mut command = relupctl();
    command.current_dir(home).env("HOME", home.path());
    command.env("PATH", format!("{}:/usr/bin:/bin", home.path().display()));
    error_of(command.args(["setup", "web-1.test", "--yes"]).args(options).assert())
}

#[test]
fn setup_is_refused_after_it_has_only_inspected_the_host() {
    let node = json!({ "id": "1", "name": "web-1", "address": "127.0.0.1:7400", "raft_role": "voter" });
    let status =
        json!({ "cluster_id": "A", "this_node": "1", "leader": "1", "as_of_index": 1, "nodes": [node] });
    let facts = [
        ("architecture", "amd64".to_owned()),
        ("systemd", "systemd 252".to_owned()),
        ("interfaces", "[]".to_owned()),
        ("status", status.to_string()),
        ("apps", json!([{ "name": "shop", "spec": NEWER_SPEC }]).to_string()),
        ("clock", now().to_string()),
    ];
    let home = laptop();
    let output = facts.map(|(name, value)| format!("{name}\0{value}\0")).concat();
    fs::write(home.path().join("facts"), output).unwrap();

    assert_asks_for_a_newer_relupctl(&failed_setup(&home, &[]));
    assert_eq!(fs::read_to_string(home.path().join("commands")).unwrap(), "login\ninspect\n");
}

fn write_backup(home: &TempDir, format: Format) {
    let mut state = ClusterState::awaited("01MBF7TYGEMDEJHNCFR7JE77WZ".parse().unwrap());
    state.format = format;
    let backup = json!({ "state": BASE64.encode(&state.encode()) }).to_string();
    let file = File::create(home.path().join("backup")).unwrap();
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::fast()));
    for (name, content) in [("state", &*backup), ("cluster", "A"), ("etc/relupd/relupd.toml", "listen = ''")]
    {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap().finish().unwrap();
}

#[test]
fn only_a_backup_in_a_newer_format_is_refused_before_setup_logs_in() {
    let home = laptop();
    let commands = home.path().join("commands");
    let newer = Format(Format::NEWEST.0 + 1);
    write_backup(&home, newer);
    let error = failed_setup(&home, &["--restore", "backup"]);
    assert!(error.contains(&format!("cannot restore backup: it has format {newer}")), "{error}");
    assert!(error.contains("hint: install a newer relupctl"), "{error}");
    assert!(!commands.exists());

    write_backup(&home, Format::NEWEST);
    let error = failed_setup(&home, &["--restore", "backup"]);
    assert!(commands.exists(), "{error}");
}
