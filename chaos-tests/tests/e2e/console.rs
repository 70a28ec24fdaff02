//! Consoles and expressions in running VMs.

use crate::distribution::{cluster, root_of};
use crate::support::{TestCluster, assert_says};
use anyhow::ensure;
use chaos_tests::artifacts::choirs;
use chaos_tests::choir::{Choir, PATIENCE};
use chaos_tests::wait;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Two nodes, with this mode of distribution.
async fn running(app: &'static str, mode: &str) -> (TestCluster, Choir) {
    let test = cluster(2).await;
    let (choir, port) =
        (Choir::on(&test.cluster, app, "").unwrap(), test.cluster.another_app_port().unwrap());
    let port = if mode == "tls" { format!("port = {port}") } else { String::new() };
    choir.prepare(&choirs(None).await.unwrap(), &format!("mode = \"{mode}\"\n{port}")).await.unwrap();
    choir.roll(Some("1.0.0")).await.unwrap();
    (test, choir)
}

fn stdout_of(command: &mut Command) -> String {
    let ended = command.output().unwrap();
    assert!(ended.status.success(), "{command:?}: {ended:?}");
    String::from_utf8(ended.stdout).unwrap()
}

async fn script(choir: &Choir, words: &[&str]) -> String {
    let root = root_of(choir.voices().await.unwrap()[1].pid);
    stdout_of(Command::new(root.join("bin").join(choir.app)).args(words))
}

/// Waits until relupctl prints all of this.
async fn until_it_prints(choir: &Choir, words: &[&str], parts: &[&str]) {
    let prints = async || {
        let output = choir.ctl.run(words).await?.stdout;
        ensure!(parts.iter().all(|part| output.contains(part)), "{output}");
        Ok(Some(()))
    };
    wait::until(&format!("{words:?} prints {parts:?}"), PATIENCE, prints).await.unwrap();
}

/// The test's own tmux server, running a shell.
struct Screen(PathBuf);

impl Screen {
    async fn with_console(choir: &Choir, options: &str, prompt: &str) -> Self {
        let screen = Self(choir.directory.join("tmux"));
        screen.tmux(&["new-session", "-d", "-x", "120", "-y", "50", "sh"]);
        let relupctl = choir.ctl.command(&[]).as_std().get_program().display().to_string();
        let line = format!(
            "{relupctl} --socket {} app console {} {options}; echo ended with $?",
            choir.ctl.socket().display(),
            choir.app
        );
        screen.enter(&line, prompt).await;
        screen
    }

    fn tmux(&self, words: &[&str]) -> String {
        stdout_of(Command::new("tmux").args(["-u", "-f", "/dev/null", "-S"]).arg(&self.0).args(words))
    }

    async fn keys(&self, keys: &[&str], expected: &str) {
        self.tmux(&[&["send-keys"], keys].concat());
        self.shows(expected).await;
    }

    async fn enter(&self, line: &str, expected: &str) {
        self.keys(&[line, "Enter"], expected).await;
    }

    async fn shows(&self, expected: &str) {
        let shows = async || {
            let shown = self.tmux(&["capture-pane", "-p"]);
            ensure!(shown.contains(expected), "{shown}");
            Ok(Some(()))
        };
        wait::until(&format!("the screen shows {expected:?}"), PATIENCE / 2, shows).await.unwrap();
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _or_ended = Command::new("tmux").arg("-S").arg(&self.0).arg("kill-server").output();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_shell_in_a_terminal_survives_loops_floods_and_pastes_and_ends_with_its_connection() {
    let (mut test, choir) = running("choir", "off").await;
    let pid = choir.voices().await.unwrap()[1].pid;
    let screen = Screen::with_console(&choir, "--node n2 --vi", "1>").await;
    screen.enter("{os:getpid(), node()}.", &format!("{{\"{pid}\",nonode@nohost}}\n2>")).await;
    screen.enter("111 * 3.", "333\n3>").await;
    screen.keys(&["Escape", "k", "0", "r", "2", "Enter"], "633\n4>").await;
    screen.keys(&["lists:flatm", "Tab"], "lists:flatmap(").await;
    screen.keys(&["C-c"], "\n4>\n").await;
    screen.enter(r#"io:format("~ts\e[2J~n", [string:uppercase("żółć 日本")])."#, r"ŻÓŁĆ 日本\u{1b}[2J").await;
    screen.tmux(&["resize-window", "-x", "91"]);
    screen.enter("io:columns().", "{ok,91}").await;
    screen.enter(r#"Kept = 41."#, "\n41\n").await;
    screen.enter(r#"(fun F() -> io:format("~p~n", [6 * 1111]), F() end)()."#, "6666\n6666").await;
    screen.keys(&["C-c"], "killed").await;
    screen.enter("Kept + 1.", "\n42\n").await;

    let paste = choir.directory.join("paste");
    fs::write(&paste, format!("length(\"{}\").", format!("{}\n", "ä".repeat(99)).repeat(5100))).unwrap();
    screen.tmux(&["load-buffer", paste.to_str().unwrap()]);
    // A paste is bracketed only while the editor has the terminal.
    screen.keys(&["Pasted ="], "> Pasted =").await;
    screen.tmux(&["paste-buffer", "-p"]);
    screen.keys(&["Enter"], "\n510000\n").await;

    screen.enter("register(my_shell, self()).", "true").await;
    test.cluster.kill_daemon(0).unwrap();
    screen.shows("ended with 1").await;
    screen.enter("echo the terminal is $((6 * 7))", "the terminal is 42").await;
    screen.shows("is $((6 * 7))").await;
    assert_eq!(script(&choir, &["rpc", "lists", "seq", "[1, 3]"]).await, "[1,2,3]\n", "without a quorum");
    test.cluster.start_daemon(0).await.unwrap();
    until_it_prints(&choir, &["app", "rpc", "choir", "whereis(my_shell)", "--node", "n2"], &["undefined"])
        .await;

    let late = ["app", "rpc", "choir", "timer:sleep(infinity)", "--timeout", "1s"];
    assert_says(&choir.ctl.expect_refusal(&late).await.unwrap(), &["timed out after 1s"]);
    let greedy =
        "spawn_link(fun() -> L = lists:seq(1, 20000000), receive _ -> L end end), timer:sleep(infinity)";
    // On a busy machine, building the list takes longer than the default timeout.
    let killed = choir.ctl.try_run(&["app", "rpc", "choir", greedy, "--timeout", "1h"]).await.unwrap().stdout;
    assert_says(&killed, &["too much memory"]);
    let sleeper = choir
        .ctl
        .command(&["app", "rpc", "choir", "register(left, self()), timer:sleep(infinity)", "--timeout", "1h"])
        .spawn()
        .unwrap();
    until_it_prints(&choir, &["app", "rpc", "choir", "whereis(left)"], &["<0."]).await;
    drop(sleeper);
    until_it_prints(&choir, &["app", "rpc", "choir", "whereis(left)"], &["undefined"]).await;

    assert_eq!(script(&choir, &["pid"]).await, format!("{pid}\n"));
    assert_eq!(script(&choir, &["eval", "1 + 1. % a note"]).await, "2\n");
    assert_says(
        &choir.ctl.try_run(&["audit", "choir", "-o", "json"]).await.unwrap().stdout,
        &[&choir.nodes[1].to_string()],
    );
    script(&choir, &["stop"]).await;
    assert!(fs::read_link(format!("/proc/{pid}/cwd")).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_needs_console_access_and_sessions_are_logged_without_their_input() {
    let (test, radio) = running("radio", "tls").await;
    let (ctl, ada) = (&radio.ctl, radio.directory.join("ada").display().to_string());
    ctl.run(&["operator", "add", "ada", "--role", "admin", "--out", &ada]).await.unwrap();
    let address = test.cluster.members()[0].listen().to_string();
    let rpc = ["--identity", &ada, "--address", &address, "app", "rpc", "radio", "node()", "--all"];
    assert_says(&ctl.expect_refusal(&rpc).await.unwrap(), &["relupctl operator allow ada console"]);
    ctl.run(&["operator", "allow", "ada", "console"]).await.unwrap();
    assert_eq!(ctl.run(&rpc).await.unwrap().stdout, "n1: :radio@n1\nn2: :radio@n2\n");

    let screen = Screen::with_console(
        &radio,
        &format!("--identity {ada} --address {address} --node n2"),
        "iex(radio@n2)1>",
    )
    .await;
    screen.keys(&["String.upc", "Tab"], "String.upcase").await;
    screen.enter("(\"hush\")", "HUSH").await;
    screen.enter("hush + 1", "CompileError").await;
    ctl.run(&["operator", "deny", "ada", "console"]).await.unwrap();
    screen.shows("has no console access").await;
    until_it_prints(
        &radio,
        &["events"],
        &[
            "ada gained console access",
            "rpc in app radio on all nodes ended",
            "console in app radio ended after",
        ],
    )
    .await;

    let raised = ctl.expect_refusal(&["app", "rpc", "radio", "raise \"hush\""]).await.unwrap();
    assert_says(&raised, &["RuntimeError"]);
    assert_eq!(script(&radio, &["rpc", "IO.puts(node())"]).await, "radio@n2\n");
    assert_eq!(script(&radio, &["eval", "IO.puts(node())"]).await, "nonode@nohost\n");
    let mut idle = ctl
        .command(&["app", "console", "radio", "--idle", "1s"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let _open = idle.stdin.take();
    let closed = idle.wait_with_output().await.unwrap();
    assert_says(&String::from_utf8_lossy(&closed.stderr), &["after 1s without input"]);

    let mut logs: Vec<_> =
        test.cluster.members().iter().map(|node| fs::read_to_string(node.log()).unwrap()).collect();
    for words in [&["events"][..], &["app", "logs", "radio"]] {
        logs.push(ctl.run(words).await.unwrap().stdout);
    }
    assert!(!logs.concat().to_lowercase().contains("hush"), "{logs:?}");
}
