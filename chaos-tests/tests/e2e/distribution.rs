//! The app's own Erlang cluster.

use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::choirs;
use chaos_tests::choir::{Choir, PATIENCE, let_in};
use chaos_tests::crowd::{self, Crowd};
use chaos_tests::wait;
use relupd_release::terms::consult_one;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Its release roots do not depend on the names of nodes.
pub(crate) async fn cluster(size: u8) -> TestCluster {
    let mut test = TestCluster::prepared(size).await;
    test.cluster.allow_roots_everywhere().unwrap();
    test.cluster.form().await.unwrap();
    test
}

fn ports(test: &TestCluster, port: u16) -> Vec<SocketAddr> {
    test.cluster.apps_at(port).into_iter().map(|(_, address)| address).collect()
}

pub(crate) fn root_of(pid: u32) -> PathBuf {
    fs::read_link(format!("/proc/{pid}/cwd")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn erlang_nodes_stay_one_cluster_through_rollouts_and_renewals_and_reject_non_members() {
    let test = cluster(3).await;
    let (port, epmd) = (test.cluster.another_app_port().unwrap(), test.cluster.another_app_port().unwrap());
    let mut choir = Choir::on(&test.cluster, "choir", &format!("ERL_EPMD_PORT = \"{epmd}\"")).unwrap();
    choir.prepare(&choirs(None).await.unwrap(), "").await.unwrap();
    let planned = choir.ctl.run(&["plan", "choir", "1.0.0"]).await.unwrap().stderr;
    assert_says(&planned, &["distribution must not listen on all addresses"]);

    let tls = format!("mode = \"tls\"\nport = {port}\n");
    choir.apply(&format!("{tls}certificate_lifetime = \"40s\"")).await.unwrap();
    choir.roll(Some("1.0.0")).await.unwrap();
    choir.roll_around().await.unwrap();
    assert_eq!([choir.ask(0, "/world").await.unwrap(), choir.ask(0, "/mnesia").await.unwrap()], ["3", "3"]);
    choir.outlive_certificates().await.unwrap();
    choir.apply(&tls).await.unwrap();
    // A node does not answer while it reopens the app for the new spec.
    let all_listed = async || {
        let peers = choir.ctl.run(&["app", "peers", "choir"]).await?.stdout;
        Ok(peers.contains("3 of 3").then_some(peers))
    };
    let peers = wait::until("all nodes are listed as connected", PATIENCE, all_listed).await.unwrap();
    assert_says(&peers, &["choir@n2, choir@n3 over TLS"]);

    let pid = choir.in_tune().await.unwrap()[2].pid;
    let (peer_list, addresses) = (root_of(pid).join("versions/.roster"), ports(&test, port));
    assert!(!fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap().contains("-setcookie"));
    assert_eq!(peer_list.metadata().unwrap().mode() & 0o077, 0);
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, epmd)).is_err(), "an epmd runs");
    assert!(TcpStream::connect(("127.0.0.9", port)).is_err(), "it listens on other addresses");
    assert_eq!(let_in(&peer_list, &peer_list, &addresses).await.unwrap(), 3, "a member is accepted");

    choir.ctl.run(&["node", "remove", "n3", "--yes", "--force"]).await.unwrap();
    choir.nodes.pop();
    choir.in_tune().await.unwrap();
    for how in [Path::new("plain"), Path::new("anonymous"), &peer_list] {
        assert_eq!(let_in(how, &peer_list, &addresses[..2]).await.unwrap(), 0, "{how:?}");
    }
}

/// Returns a VM's `-ssl_dist_optfile`, as OTP reads it.
fn tls_options_of(pid: u32) -> Vec<u8> {
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    let path = arguments.split('\0').skip_while(|word| *word != "-ssl_dist_optfile").nth(1).unwrap();
    fs::read(path.replace("/proc/self/", &format!("/proc/{pid}/"))).unwrap()
}

/// OTP 28.5.0.11 and 29.2.1 boot with nothing else in that file, although earlier versions evaluate it.
#[tokio::test(flavor = "multi_thread")]
async fn a_vm_gets_a_plain_term_as_its_tls_options_and_can_restart_in_place_after_a_hot_upgrade() {
    let test = cluster(2).await;
    let choir = Choir::on(&test.cluster, "choir", "").unwrap();
    let tls = format!("mode = \"tls\"\nport = {}", test.cluster.another_app_port().unwrap());
    choir.prepare(&choirs(None).await.unwrap(), &tls).await.unwrap();
    for version in ["1.0.0", "1.1.0"] {
        choir.roll(Some(version)).await.unwrap();
        let pid = choir.in_tune().await.unwrap()[0].pid;
        let options = consult_one(&tls_options_of(pid)).expect("the options are not a plain term");
        assert_eq!(options, consult_one(b"[{server, []}, {client, []}].").unwrap());

        let rpc = async |code| choir.ctl.run(&["app", "rpc", "choir", "--node", "n1", code]).await;
        rpc("persistent_term:put(first_boot, true), timer:apply_after(200, init, restart, []).")
            .await
            .unwrap();
        let has_restarted = async || {
            Ok(rpc("persistent_term:get(first_boot, false).").await?.stdout.contains("false").then_some(()))
        };
        wait::until("the VM has restarted", PATIENCE, has_restarted).await.unwrap();
        let restarted = &choir.in_tune().await.unwrap()[0];
        assert_eq!((restarted.pid, restarted.version.as_str()), (pid, version));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_tests_each_mode_with_tls_unless_the_app_runs_in_it() {
    let test = cluster(1).await;
    let epmd = format!("ERL_EPMD_PORT = \"{}\"", test.cluster.another_app_port().unwrap());
    let choir = Choir::on(&test.cluster, "choir", &epmd).unwrap();
    let port = test.cluster.another_app_port().unwrap();
    let spec = |mode| format!("mode = \"{mode}\"\nport = {port}");
    choir.prepare(&choirs(None).await.unwrap(), &spec("tls")).await.unwrap();
    choir.roll(Some("1.0.0")).await.unwrap();
    let result_of_check = async || {
        let plan = choir.ctl.plan("choir", "1.1.0").await.unwrap();
        let checks = &plan.steps[0].preflight.as_ref().unwrap().checks;
        let check = checks.iter().find(|check| check.name.contains("TLS distribution"));
        check.map(|check| check.result.clone() + &check.reason)
    };
    assert_eq!(result_of_check().await, None);
    choir.apply(&spec("both")).await.unwrap();
    assert_eq!(result_of_check().await.as_deref(), Some("passed"));
}

/// Rebuilds a release with an `ssl` that has another version, and whose supervisor runs `$2` in place of its start.
const WITH_CHANGED_SSL: &str = r#"mkdir tree; tar -xzf "$1" -C tree; cd tree
    ssl=$(cd lib && echo ssl-*)
    mv "lib/$ssl" "lib/$ssl.1"
    erl -noshell -eval '
        Patch = fun Patch(Term) when is_tuple(Term) -> list_to_tuple(Patch(tuple_to_list(Term)));
                    Patch([$$ | _] = Path) -> lists:flatten(string:replace(Path, "'"$ssl"'", "'"$ssl"'.1"));
                    Patch([Head | Tail]) -> [Patch(Head) | Patch(Tail)];
                    Patch(Other) -> Other
                end,
        [begin {ok, Bytes} = file:read_file(File), file:write_file(File, term_to_binary(Patch(binary_to_term(Bytes)))) end
         || File <- filelib:wildcard("releases/*/*.boot")],
        halt().'
    sed -i "s/{ssl,\"${ssl#ssl-}/&.1/" releases/*.rel releases/*/*.rel
    sed -i "s/{vsn, *\"${ssl#ssl-}/&.1/" "lib/$ssl.1/ebin/ssl.app"
    printf -- '-module(ssl_dist_sup).\n-export([start_link/0]).\nstart_link() -> %s.\n' "$2" >../ssl_dist_sup.erl
    erlc -o "lib/$ssl.1/ebin" ../ssl_dist_sup.erl
    tar -czf ../changed.tar.gz ."#;

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_refused_if_the_new_otp_lacks_a_private_detail_that_tls_needs() {
    let test = cluster(1).await;
    let choir = Choir::on(&test.cluster, "choir", "").unwrap();
    let archives = choirs(None).await.unwrap();
    let push = async |archive: PathBuf| {
        choir.ctl.run(&["release", "push", "--replace", &archive.to_string_lossy()]).await.unwrap();
    };
    push(archives.join("choir-1.0.0.tar.gz")).await;
    choir
        .apply(&format!("mode = \"tls\"\nport = {}", test.cluster.another_app_port().unwrap()))
        .await
        .unwrap();
    choir.roll(Some("1.0.0")).await.unwrap();
    let pid = choir.in_tune().await.unwrap()[0].pid;

    for (start, cause) in [
        ("ignore", "net_sup_does_not_own_the_table"),
        ("ets:new(ssl_dist_opts, [named_table]), ignore", "cannot connect to each other"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut script = Command::new("sh");
        script.args(["-ec", WITH_CHANGED_SSL, "sh"]).arg(archives.join("choir-1.1.0.tar.gz")).arg(start);
        assert!(script.current_dir(&directory).status().unwrap().success());
        push(directory.path().join("changed.tar.gz")).await;
        let plan = choir.ctl.run(&["plan", "choir", "1.1.0"]).await.unwrap().stdout;
        assert_says(&plan, &["would be refused", "does not work with the OTP of 1.1.0", cause]);
    }
    assert_eq!(choir.in_tune().await.unwrap()[0].pid, pid);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn elixir_nodes_keep_their_names_when_a_host_is_renamed_and_moves() {
    let mut test = cluster(2).await;
    let (mut radio, port) =
        (Choir::on(&test.cluster, "radio", "").unwrap(), test.cluster.another_app_port().unwrap());
    radio.prepare(&choirs(None).await.unwrap(), &format!("mode = \"tls\"\nport = {port}")).await.unwrap();
    radio.roll(Some("1.0.0")).await.unwrap();
    radio.roll_around().await.unwrap();

    radio.ctl.run(&["node", "rename", "n2", "other"]).await.unwrap();
    test.cluster.stop_daemon(1).await.unwrap();
    test.cluster.move_host(1, Ipv4Addr::new(127, 0, 5, 2)).unwrap();
    test.cluster.spawn_daemon(1).unwrap();
    radio.nodes = ports(&test, radio.nodes[0].port());
    assert_eq!(radio.in_tune().await.unwrap()[1].node, "radio@n2");
    let peers = radio.ctl.run(&["app", "peers", "radio"]).await.unwrap().stdout;
    assert_says(&peers, &[&format!("127.0.5.2:{port}")]);
}

/// Three hosts stay while others join and are removed. The daemon of the third is down for every other round, so its VM
/// has an outdated peer list.
async fn remaining_nodes_stay_connected(rounds: u8) {
    const STAYING: usize = 3;
    let mut test = TestCluster::prepared(3 + rounds).await;
    for index in 0..STAYING {
        test.cluster.start_daemon(index).await.unwrap();
    }
    let ctl = test.ctl();
    ctl.run(&["cluster", "init"]).await.unwrap();
    let join = async |test: &TestCluster, index| {
        test.cluster.ctl(index).run(&["cluster", "join", &ctl.token().await.unwrap()]).await.unwrap();
    };
    join(&test, 1).await;
    join(&test, 2).await;
    let tls = format!(
        "distribution.mode = \"tls\"\ndistribution.port = {}",
        test.cluster.another_app_port().unwrap()
    );
    Crowd::install(&test.cluster, &format!("upgrade.unreachable = \"skip\"\n{tls}")).await.unwrap();
    let ask = async |node: &str, expression: &str| {
        anyhow::Ok(
            ctl.try_run(&["app", "rpc", crowd::APP, "--node", node, expression])
                .await?
                .stdout
                .trim()
                .to_owned(),
        )
    };
    let until =
        async |node: &str, expression: &str| {
            wait::until(expression, PATIENCE, async || {
                Ok((ask(node, expression).await? == "true").then_some(()))
            })
            .await
            .unwrap();
        };
    let watch =
        "register(watcher, spawn(fun() -> net_kernel:monitor_nodes(true), timer:sleep(infinity) end)).";
    for node in ["n1", "n2", "n3"] {
        until(node, "length(nodes()) == 2.").await;
        assert_eq!(ask(node, watch).await.unwrap(), "true");
    }

    for index in STAYING..STAYING + usize::from(rounds) {
        let (name, is_down) = (format!("n{}", index + 1), index % 2 == 0);
        test.cluster.start_daemon(index).await.unwrap();
        join(&test, index).await;
        if is_down {
            test.cluster.kill_daemon(2).unwrap();
        }
        until("n1", &format!("lists:member(crowd@{name}, nodes()).")).await;
        ctl.run(&["node", "remove", &name, "--yes", "--force"]).await.unwrap();
        for node in ["n1", "n2"] {
            until(node, "length(nodes()) == 2.").await;
        }
        test.cluster.kill_daemon(index).ok();
        if is_down {
            test.cluster.start_daemon(2).await.unwrap();
        }
    }
    let lost = "{messages, All} = process_info(whereis(watcher), messages), [Node || {nodedown, Node} <- All, lists:member(Node, [crowd@n1, crowd@n2, crowd@n3])].";
    for node in ["n1", "n2", "n3"] {
        until(node, "true.").await;
        assert_eq!(ask(node, lost).await.unwrap(), "[]", "{node}");
    }

    let peers = async || anyhow::Ok(ctl.run(&["app", "peers", crowd::APP]).await?.stdout);
    let before = peers().await.unwrap();
    assert!(!before.contains("reconnected"), "{before}");
    assert_eq!(ask("n1", "disconnect_node(crowd@n2).").await.unwrap(), "true");
    let reported = async || Ok(peers().await?.contains("crowd@n1 reconnected to crowd@n2").then_some(()));
    wait::until("the lost connection is reported", PATIENCE, reported).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_join_and_leave_without_disconnecting_the_others() {
    remaining_nodes_stay_connected(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn fifty_hosts_join_and_leave_without_disconnecting_the_others() {
    remaining_nodes_stay_connected(50).await;
}
