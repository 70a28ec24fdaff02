//! The figure `local_writes_lost`: the acknowledged writes that an app with local data loses through restarts, tasks,
//! rollbacks, and growing from one host to three.

use super::ledger::{DOMAIN, Ledger, PATIENCE};
use crate::support::assert_says;
use chaos_tests::proxy::LocalProxy;
use chaos_tests::report::{Figure, RunReport};
use chaos_tests::wait;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

const WRITE_INTERVAL: Duration = Duration::from_millis(40);

/// Writes through each host in turn, and never retries.
struct Writer {
    stop: watch::Sender<bool>,
    acknowledged: JoinHandle<BTreeSet<String>>,
}

impl Writer {
    fn start(proxies: Vec<LocalProxy>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let acknowledged = tokio::spawn(async move {
            let mut acknowledged = BTreeSet::new();
            for (number, proxy) in (0_u32..).zip(proxies.iter().cycle()).take_while(|_| !*stopped.borrow()) {
                let name = format!("entry-{number}");
                if proxy
                    .get(DOMAIN, &format!("/put/{name}"), "")
                    .await
                    .is_ok_and(|response| response.status == 200)
                {
                    acknowledged.insert(name);
                }
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
            acknowledged
        });
        Self { stop, acknowledged }
    }
}

/// `stops_for_tasks` is whether the store has no locks. Returns the app, which runs on the first of three hosts.
async fn loses_no_write(store: &str, stops_for_tasks: bool) -> Ledger {
    // Every page of this sample can reach its store, so by default each edit would restart it.
    let lines = format!(
        "upgrade.restart = 'overlap'\nupgrade.stateful = 'hot'\n\
         environment = {{ STORE = '{store}', ADDRESS = '{{{{node.address}}}}' }}\n\
         health.check = [{{ http = 'http://{{{{node.address}}}}:{{{{app.port}}}}/edition' }}]"
    );
    let mut ledger = Ledger::on_first_of(3, &lines).await;
    ledger.deploy().await;
    ledger.page(0, "/put/first").await;
    let writer = Writer::start(Vec::from_iter((0..3).map(|host| ledger.test.cluster.proxy(host))));

    assert_says(&ledger.run("restart --yes").await, &["no overlap, because two instances cannot share"]);
    ledger.checkout.edit("lib/edition.ex", "Edition 1", "Edition 2").unwrap();
    let unrelated = ledger.deploy().await;
    assert_says(&unrelated, &["Hot upgrade"]);
    assert_eq!(unrelated.contains("task migrate"), !stops_for_tasks, "{unrelated}");
    ledger.checkout.edit("lib/release.ex", "migration-1", "migration-2").unwrap();
    let migrated = ledger.deploy().await;
    assert_eq!(migrated.contains("with the app stopped"), stops_for_tasks, "{migrated}");
    let is_refused = ["dets", "mnesia"].contains(&store);
    let one_off = ledger.checkout.expect(i32::from(is_refused), "run eval :ok").await.unwrap();
    assert_eq!(one_off.contains("relupctl console"), is_refused, "{one_off}");
    ledger.run("rollback --yes").await;

    ledger.join_other_hosts().await;
    for host in 1..3 {
        ledger.page(host, &format!("/put/through-{host}")).await;
    }
    ledger.run("restart --yes").await;
    writer.stop.send_replace(true);
    let mut expected = writer.acknowledged.await.unwrap();
    expected.extend(["first", "through-1", "through-2"].map(str::to_owned));
    expected.extend(["migration-1", "migration-2"].map(str::to_owned));

    let mut lost = BTreeSet::new();
    for host in 0..3 {
        let stored = ledger.page(host, "/all").await;
        lost.extend(&expected - &stored.split(' ').map(str::to_owned).collect());
    }
    let mut report = RunReport::default();
    report.push(Figure::exactly("local_writes_lost", lost.len() as u64, 0));
    report.push(Figure::some("local_writes", expected.len() as u64));
    if let Some(directory) = std::env::var_os("FIGURES_DIRECTORY") {
        report.write(&Path::new(&directory).join(format!("local_writes_{store}.json"))).unwrap();
    }
    assert_eq!(lost, BTreeSet::new());
    assert!(expected.len() >= 50, "only {} writes", expected.len());
    assert_says(&ledger.run("app show").await, &["hosts = no new ones: the app keeps data in"]);
    ledger
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_file_loses_no_write() {
    Box::pin(loses_no_write("file", true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mnesia_loses_no_write() {
    Box::pin(loses_no_write("mnesia", true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_loses_no_write() {
    Box::pin(loses_no_write("sqlite", false)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dets_loses_no_write_and_starts_empty_on_one_other_host_only_on_request() {
    let mut ledger = Box::pin(loses_no_write("dets", true)).await;
    ledger.test.cluster.kill_daemon(0).unwrap();
    let ctl = ledger.test.cluster.ctl(1);
    let names_command = async || {
        let status = ctl.try_run(&["status"]).await?.stdout;
        Ok(status.contains("`relupctl node remove n1 --force` starts the app on another one").then_some(()))
    };
    wait::until("the status names the command", PATIENCE, names_command).await.unwrap();
    assert_says(
        &ctl.expect_refusal(&["node", "remove", "n1", "--yes"]).await.unwrap(),
        &["only n1 has the data that ledger wrote"],
    );

    ctl.run(&["node", "remove", "n1", "--yes", "--force"]).await.unwrap();
    ledger.page(1, "/put/again").await;
    assert_says(&ledger.page(2, "/all").await, &["again"]);
    let status = ctl.status().await.unwrap();
    assert_eq!(["n2", "n3"].into_iter().filter(|node| status.instance(node, "ledger").is_ok()).count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_deploy_stops_at_the_host_that_has_data_until_the_spec_asks_for_more() {
    let lines = "environment = { STORE = 'sqlite', ADDRESS = '{{node.address}}' }\n\
        health.check = [{ tcp = '{{node.address}}:{{app.port}}' }]";
    let mut ledger = Ledger::on_first_of(2, lines).await;
    ledger.join_other_hosts().await;
    assert_says(&ledger.deploy().await, &["keeps its data on another host"]);
    ledger.page(1, "/put/shared").await;
    assert_says(&ledger.page(0, "/all").await, &["shared"]);

    ledger.checkout.edit("relupd.app.toml", "upgrade.bake", "nodes.data = 'per-host'\nupgrade.bake").unwrap();
    ledger.checkout.edit("lib/release.ex", "migration-1", "migration-2").unwrap();
    assert_says(&ledger.deploy().await, &["will run on each node"]);
    let entries = [ledger.page(0, "/all").await, ledger.page(1, "/all").await];
    assert!(
        entries.iter().all(|all| all.contains("migration-2")) && !entries[1].contains("shared"),
        "{entries:?}"
    );

    ledger.checkout.edit("relupd.app.toml", "nodes.data = 'per-host'", "").unwrap();
    ledger.deploy().await;
    assert_says(&ledger.run("status").await, &["the data of app ledger is split: it runs on"]);
}
