//! Plans that would lose an app's data.

use crate::support::{TestCluster, assert_says, quick};
use chaos_tests::cluster::{self, SpecConfig};
use chaos_tests::crowd::{APP, Crowd, completed};
use chaos_tests::ctl::PlanJson;

#[track_caller]
fn assert_check(plan: &PlanJson, key: &str, result: &str, parts: &[&str]) {
    let check = plan.steps[0].preflight_check(key).unwrap_or_else(|| panic!("no {key} in {plan:?}"));
    assert_eq!(check.result, result, "{check:?}");
    assert_says(&check.reason, parts);
}

#[tokio::test(flavor = "multi_thread")]
async fn overlap_is_refused_for_data_files_and_never_blocks_a_rollback() {
    let test = TestCluster::formed(1).await;
    let slots = Some([(); 2].map(|()| test.cluster.another_app_port().unwrap()));
    let spec = SpecConfig { slots, upgrade: "method = \"restart\"", ..quick() };
    test.install(&["0.1.0", "0.2.0"], &spec).await;
    let (ctl, app, directory) = (test.ctl(), cluster::APP, test.cluster.directory().display());
    let hold = async |open: &str| {
        let expression = format!(
            "P = self(), spawn(fun() -> P ! {{opened, {open}}}, timer:sleep(infinity) end), receive {{opened, {{ok, _}}}} -> ok end."
        );
        ctl.run(&["app", "rpc", app, &expression]).await.unwrap();
    };
    let dets = format!("dets:open_file(orders, [{{file, \"{directory}/orders\"}}])");

    hold("file:open(\"cart.sqlite3\", [read, write, raw])").await;
    assert_check(&ctl.plan(app, "0.2.0").await.unwrap(), "data-files", "failed", &["cart.sqlite3"]);
    hold(&dets).await;
    assert_check(&ctl.plan(app, "0.2.0").await.unwrap(), "data-files", "failed", &["DETS", "orders"]);
    assert_says(&ctl.roll(app, "0.2.0").await.unwrap().summary.reason, &["data-files"]);

    test.apply(&SpecConfig { upgrade: "method = \"restart\"\nchecks.data-files = \"warn\"", ..spec.clone() })
        .await;
    completed(&ctl.roll(app, "0.2.0").await.unwrap()).unwrap();
    test.apply(&spec).await;
    hold(&dets).await;
    completed(&ctl.roll_by(&["rollback", app]).await.unwrap()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_name_is_a_warning_and_is_refused_if_it_orphans_a_schema() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::install(&test.cluster, "").await.unwrap();
    let tls = format!(
        "distribution.mode = \"tls\"\ndistribution.port = {}",
        test.cluster.another_app_port().unwrap()
    );
    crowd.apply(&tls).await.unwrap();
    assert_check(
        &crowd.ctl.plan_settings(APP).await.unwrap(),
        "node-name",
        "warning",
        &["nonode@nohost", "crowd@n1"],
    );

    let create = "ok = mnesia:create_schema([node()]), ok = mnesia:start(), mnesia:create_table(rows, [{disc_copies, [node()]}]).";
    assert_eq!(crowd.rpc(create).await.unwrap(), "{atomic,ok}");
    assert_check(
        &crowd.ctl.plan_settings(APP).await.unwrap(),
        "node-name",
        "failed",
        &["Mnesia.nonode@nohost"],
    );
    crowd.apply("environment.ERL_FLAGS = \"-sname other@localhost\"").await.unwrap();
    let plan = crowd.ctl.plan_settings(APP).await.unwrap();
    assert_check(&plan, "node-name", "failed", &["other@localhost"]);
    assert_says(&crowd.ctl.carry_out(&plan).await.unwrap().summary.reason, &["node-name"]);
    assert_eq!(crowd.rpc("mnesia:table_info(rows, size).").await.unwrap(), "0");

    crowd.apply("environment.COLOUR = \"blue\"").await.unwrap();
    assert_check(&crowd.ctl.plan_settings(APP).await.unwrap(), "node-name", "passed", &[]);
}
