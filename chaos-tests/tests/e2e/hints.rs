//! Provokes each refusal, runs the command that its hint prints, and checks that the refusal is gone.

use crate::deploys::{hello, says};
use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::stub_release;
use chaos_tests::checkout::{GREETING, SPEC};
use chaos_tests::cluster::APP;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use std::fs;
use std::time::Duration;

/// The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

/// No rollout finishes by itself.
const SLOW: &str = "bake = \"1h\"\nrevert_deadline = \"1s\"";

/// Someone who types commands on one node, and knows only what they print.
struct User(Ctl);

impl User {
    /// Returns all output of a command that must succeed.
    async fn runs(&self, line: &str) -> String {
        let ended = self.0.run(&Vec::from_iter(line.split(' '))).await.unwrap();
        ended.stdout + &ended.stderr
    }

    /// Returns the refusal, which must contain `reason`.
    async fn is_refused(&self, line: &str, reason: &str) -> String {
        let refusal = self.0.expect_refusal(&Vec::from_iter(line.split(' '))).await.unwrap();
        assert_says(&refusal, &[reason]);
        refusal
    }

    /// For what a node does after the command has returned.
    async fn soon_runs(&self, line: &str) {
        let words = Vec::from_iter(line.split(' '));
        wait::until(line, PATIENCE, async || self.0.run(&words).await.map(Some)).await.unwrap();
    }

    /// Starts the plan that `planned` shows, with the command that it ends with.
    async fn completes(&self, planned: &str) {
        assert_says(&self.runs(&command(planned, "rollout start")).await, &["is completed"]);
    }

    /// Returns the ID of a rollout whose first node bakes.
    async fn starts_to_bake(&self, version: &str) -> String {
        let id = self.0.start(&self.0.plan(APP, version).await.unwrap()).await.unwrap();
        self.0.wait_for_rollout(&id, "n1 bakes", |rollout| rollout.nodes[0].step == "baking").await.unwrap();
        id
    }
}

/// The arguments of the suggested command that starts with these words.
#[track_caller]
fn command(output: &str, start: &str) -> String {
    let mut commands = output.split("`relupctl ").skip(1).filter_map(|rest| rest.split('`').next());
    let Some(found) = commands.find(|command| command.starts_with(start)) else {
        panic!("`relupctl {start}` is not suggested in: {output}")
    };
    found.to_owned()
}

fn archive(test: &TestCluster, version: &str) -> String {
    stub_release(test.path(), APP, version).unwrap().display().to_string()
}

/// Writes a spec with the root of [`TestCluster::apply_fake`], and returns its path.
fn spec(test: &TestCluster, name: &str, more: &str) -> String {
    let (path, directory) = (test.path().join(format!("{name}.toml")), test.cluster.directory().display());
    let text = format!(
        "name = '{name}'\ndriver = 'fake'\nroot = '{directory}/{{{{node.name}}}}/opt/{APP}'\n\
         health.interval = '200ms'\nupgrade.bake = '100ms'\n{more}"
    );
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn hints_lead_from_an_empty_host_through_every_refusal_of_one_node() {
    let mut test = TestCluster::prepared(1).await;
    test.cluster.start_daemon(0).await.unwrap();
    let user = User(test.ctl());
    Box::pin(deploy_for_the_first_time(&test, &user)).await;
    Box::pin(look_up_what_is_not_found(&user)).await;
    Box::pin(replace_what_exists(&test, &user)).await;
    Box::pin(restart_despite_restrictions(&user)).await;
    Box::pin(change_settings(&test, &user)).await;
    Box::pin(get_past_other_rollouts(&test, &user)).await;
    Box::pin(get_past_a_failed_task(&test, &user)).await;

    let other = format!("app apply {}", spec(&test, "other", ""));
    let refusal = user.is_refused(&other, "already runs from").await;
    user.runs(&command(&refusal, "app stop")).await;
    user.runs(&other).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hint_of_a_failed_rollback_brings_the_app_back() {
    let test = TestCluster::formed(1).await;
    let (user, shell) = (User(test.ctl()), test.path().join("sh"));
    let restore_shell = || std::os::unix::fs::symlink("/bin/sh", &shell).unwrap();
    restore_shell();
    for version in ["0.1.0", "0.2.0"] {
        let programs = test.path().join(format!("release-{version}/bin"));
        fs::create_dir_all(&programs).unwrap();
        fs::write(programs.join("server"), format!("#!{}\nexec sleep 600\n", shell.display())).unwrap();
        user.runs(&format!("release push {}", archive(&test, version))).await;
    }
    let apply = |bake: &str| {
        let path = spec(&test, APP, "restart.command = 'bin/server'");
        let text = fs::read_to_string(&path).unwrap().replace("'fake'", "'restart'").replace("'100ms'", bake);
        fs::write(&path, text).unwrap();
        format!("app apply {path}")
    };
    user.runs(&apply("'100ms'")).await;
    user.completes(&user.runs("plan shop 0.1.0").await).await;
    user.runs(&apply("'1h'")).await;
    let id = user.starts_to_bake("0.2.0").await;
    // Without its interpreter, the old version cannot even look started for a moment.
    fs::remove_file(&shell).unwrap();
    user.runs(&format!("rollout abort {id}")).await;
    assert_eq!(user.0.watch_to_end(&id).await.unwrap().summary.phase, "needs_operator");

    let shown = user.runs(&format!("rollout show {id}")).await;
    restore_shell();
    user.runs(&command(&shown, "node repair")).await;
    let is_back = async || {
        let status = user.0.status().await?;
        let instance = status.instance("n1", APP)?;
        Ok((instance.running == "0.1.0" && instance.health == "healthy").then_some(()))
    };
    wait::until("the old version is healthy", PATIENCE, is_back).await.unwrap();
    user.soon_runs("plan shop 0.2.0").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn the_hint_of_a_hot_deploy_that_fails_on_stale_state_deploys_the_release() {
    let test = TestCluster::formed(1).await;
    let (checkout, app) = hello(&test).await;
    let visit =
        format!("exec 3<>/dev/tcp/{}/{}; echo >&3; head -n 1 <&3 | grep -q visitor", app.ip(), app.port());
    let check = format!("check = [{{ name = 'greets', exec = ['/bin/bash', '-c', '{visit}'] }}, ");
    checkout.edit(SPEC, "check = [", &check).unwrap();
    checkout.edit(SPEC, "upgrade.bake", "upgrade.method = 'hot'\nupgrade.bake").unwrap();
    checkout.commit("Check the greeting").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;

    // The old code accepts a negative count. The new code does not, and never has one after a boot.
    checkout.expect(0, "app rpc Agent.update(:visits,Kernel,:-,[1000000])").await.unwrap();
    let stricter = "def text(visit) when visit < 1, do: \"Sorry\"\n  def text(visit),";
    checkout.edit(GREETING, "def text(visit),", stricter).unwrap();
    checkout.commit("Refuse impossible counts").await.unwrap();
    let failed = checkout.expect(3, "deploy --yes").await.unwrap();
    let hint = "the release may be fine after a boot";
    assert_says(&failed, &["Hot upgrade", "health check greets failed", hint]);
    says(&checkout, 1, "deploy --yes", &["is quarantined", hint, "`relupctl deploy --restart --yes`"]).await;
    let json: serde_json::Value = test.ctl().json(&["rollout", "show", "r2"]).await.unwrap();
    assert_says(&json["remedies"].to_string(), &[hint, "`relupctl deploy --restart`"]);

    says(&checkout, 0, &command(&failed, "deploy"), &["by restart", "is completed"]).await;
    says(&checkout, 0, "quarantine list", &["no releases are quarantined"]).await;
    assert!(!checkout.expect(0, "rollout show r2").await.unwrap().contains(hint));
}

async fn deploy_for_the_first_time(test: &TestCluster, user: &User) {
    let refusal = user.is_refused("plan shop 0.1.0", "not part of a cluster").await;
    user.runs(&command(&refusal, "cluster init")).await;
    test.cluster.wait_until_settled().await.unwrap();
    let refusal = user.is_refused("plan shop 0.1.0", "app shop not found").await;
    user.runs(&command(&refusal, "app list")).await;
    user.runs(&format!("app apply {}", spec(test, APP, ""))).await;
    let refusal = user.is_refused("plan shop 0.1.0", "release shop 0.1.0 not found").await;
    for version in ["0.1.0", "0.2.0"] {
        user.runs(&command(&refusal, "release push").replace("FILE", &archive(test, version))).await;
    }
    for (line, reason) in
        [("rollout show", "no rollout exists"), ("app restart shop", "has not been deployed")]
    {
        let refusal = user.is_refused(line, reason).await;
        assert_eq!(command(&refusal, "deploy"), "deploy");
    }
    let mut planned = String::new();
    for (line, reason) in
        [("rollout start shop", "no plan to start"), ("rollout start p99", "plan p99 not found")]
    {
        let refusal = user.is_refused(line, reason).await;
        planned = user.runs(&command(&refusal, "plan").replace("APP", APP).replace("VERSION", "0.1.0")).await;
    }
    user.completes(&planned).await;
    test.wait_until_app_is_healthy(APP).await;
}

/// These hints show what exists instead.
async fn look_up_what_is_not_found(user: &User) {
    user.runs("operator add ada --role viewer --print").await;
    for (line, reason, shown) in [
        ("node show n9", "not found", "n1"),
        ("release show 9.9.9", "not found", "0.2.0"),
        ("rollout show r99", "not found", "r1"),
        ("rollout pause", "is running", "r1"),
        ("rollout task r1 done", "no unresolved task", "has finished"),
        ("rollback shop", "no earlier revision", "0.1.0"),
        ("operator revoke eve", "not found", "ada"),
        ("notify remove ops", "not found", "no webhooks"),
        ("app secret remove shop KEY", "has no secret", "has no secrets"),
    ] {
        let refusal = user.is_refused(line, reason).await;
        assert_says(&user.runs(&command(&refusal, "")).await, &[shown]);
    }
}

async fn replace_what_exists(test: &TestCluster, user: &User) {
    let add = "operator add ada --role admin --print";
    let refusal = user.is_refused(add, "already exists").await;
    user.runs(&command(&refusal, "operator revoke")).await;
    user.runs(add).await;

    user.runs(&format!("release push {}", archive(test, "0.3.0"))).await;
    fs::write(test.path().join("release-0.3.0/bin/more"), "#!/bin/sh\n").unwrap();
    let rebuilt = archive(test, "0.3.0");
    let refusal = user.is_refused(&format!("release push {rebuilt}"), "different content").await;
    user.runs(&command(&refusal, "release push").replace("FILE", &rebuilt)).await;
    user.runs(&format!("release push {rebuilt}")).await;

    user.runs("plan shop 0.3.0").await;
    user.is_refused("release rm 0.3.0", "pass `--drop-plans`").await;
    user.runs("release rm 0.3.0 --drop-plans").await;
}

async fn restart_despite_restrictions(user: &User) {
    for (cause, reason, remedy) in [
        ("app stop shop --allow-downtime", "is stopped", "app start"),
        ("app freeze shop --reason sale", "is frozen", "app unfreeze"),
        ("node drain n1 --force --allow-downtime", "are drained", "node undrain"),
    ] {
        user.runs(cause).await;
        let refusal = user.is_refused("app restart shop", reason).await;
        user.runs(&command(&refusal, remedy).replace("NODE", "n1")).await;
        user.soon_runs("app restart shop --watch").await;
    }
}

async fn change_settings(test: &TestCluster, user: &User) {
    let settings = "environment.KEY = '{{secret.KEY}}'\nupgrade.method = 'hot'";
    user.runs(&format!("app apply {}", spec(test, APP, settings))).await;
    let refusal = user.is_refused("plan shop 0.2.0", "has no secret KEY").await;
    let set = command(&refusal, "app secret set");
    user.0.run_with_input(&Vec::from_iter(set.split(' ')), "a long password").await.unwrap();
    user.is_refused("plan shop 0.2.0", "roll out the settings of shop first").await;
    user.completes(&user.runs("plan shop").await).await;
    let planned = user.runs("plan shop 0.2.0").await;

    // A result, unlike an error, is on stdout. Its command must reach the same cluster too.
    let socket = format!("--socket {}/./relupd.sock", test.cluster.members()[0].run_dir().display());
    let applied =
        user.runs(&format!("{socket} app apply {}", spec(test, APP, "environment.KEY = 'other'"))).await;
    user.runs(&command(&applied, &format!("{socket} plan"))).await;

    let refusal = user.is_refused(&command(&planned, "rollout start"), "is stale").await;
    user.completes(&user.runs(&command(&refusal, "plan")).await).await;
}

async fn get_past_other_rollouts(test: &TestCluster, user: &User) {
    test.apply_fake("bake = \"1h\"").await;
    let id = user.starts_to_bake("0.1.0").await;
    let refusal = user.is_refused("plan shop 0.1.0", "is in progress").await;
    user.runs(&command(&refusal, "rollout abort")).await;
    let watch = command(&refusal, "rollout watch");
    assert_eq!(user.0.try_run(&Vec::from_iter(watch.split(' '))).await.unwrap().code, 3);
    assert_eq!(user.0.rollout(&id).await.unwrap().summary.phase, "reverted");

    let id = user.starts_to_bake("0.1.0").await;
    user.runs(&format!("rollout abort {id} --hold")).await;
    assert_eq!(user.0.watch_to_end(&id).await.unwrap().summary.phase, "held");
    let refusal = user.is_refused("plan shop 0.1.0", "still on trial").await;
    user.runs(&command(&refusal, "node repair").replace("NODE", "n1")).await;
    user.soon_runs("plan shop 0.1.0").await;
}

/// The fake driver places no files, so the task cannot start.
async fn get_past_a_failed_task(test: &TestCluster, user: &User) {
    user.runs(&format!("release push {}", archive(test, "0.4.0"))).await;
    user.runs(&format!("app apply {}", spec(test, APP, "[[task]]\nname = 'migrate'\nrun = ['bin/shop']")))
        .await;
    let start = command(&user.runs("plan shop 0.4.0").await, "rollout start");
    let refused = user.0.try_run(&Vec::from_iter(start.split(' '))).await.unwrap().stdout;
    assert_says(&user.runs(&command(&refused, "rollout show")).await, &["task migrate on n1: failed"]);
    user.runs(&format!("app apply {}", spec(test, APP, ""))).await;
    user.completes(&user.runs("plan shop 0.4.0").await).await;
}

/// Starts n1 again as an empty host.
async fn reinstall(test: &mut TestCluster) {
    fs::remove_dir_all(test.cluster.members()[0].state_dir()).unwrap();
    test.cluster.start_daemon(0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hints_lead_through_the_loss_and_replacement_of_a_host() {
    let mut test = TestCluster::without_vms(3).await;
    let (user, newcomer) = (User(test.cluster.ctl(1)), User(test.ctl()));
    test.apply_fake(SLOW).await;
    let id = user.starts_to_bake("0.2.0").await;
    test.cluster.kill_daemon(0).unwrap();
    user.soon_runs(&format!("rollout abort {id}")).await;
    assert_eq!(user.0.watch_to_end(&id).await.unwrap().summary.phase, "needs_operator");

    let refusal = user.is_refused("node drain n1", "pending commit or rollback").await;
    let drained = user.runs(&command(&refusal, "node drain")).await;
    assert!(drained.contains("n1 is drained") && !drained.contains("will stop"), "{drained}");
    let shown = user.runs(&format!("rollout show {id}")).await;
    user.runs(&format!("{} --yes", command(&shown, "node remove"))).await;
    let apply = format!("app apply {}", spec(&test, APP, ""));
    user.soon_runs(&apply).await;
    user.completes(&user.runs("plan shop 0.2.0").await).await;

    reinstall(&mut test).await;
    let used = user.0.token().await.unwrap();
    newcomer.runs(&format!("cluster join {used}")).await;
    test.cluster.wait_until_settled().await.unwrap();

    // This time, nobody removes the node before the host is reinstalled.
    test.cluster.kill_daemon(0).unwrap();
    reinstall(&mut test).await;
    user.soon_runs("cluster token").await;
    let refusal = newcomer.is_refused(&format!("cluster join {used}"), "on a node of the cluster").await;
    let token = user.runs(&command(&refusal, "cluster token")).await;
    let join = format!("cluster join {}", token.lines().next().unwrap());
    let refusal = newcomer.is_refused(&join, "already exists").await;
    user.runs(&format!("{} --yes", command(&refusal, "node remove"))).await;
    newcomer.runs(&join).await;
    test.cluster.wait_until_settled().await.unwrap();
    test.wait_until_app_is_healthy(APP).await;

    // This is refused until the new node has caught up.
    user.soon_runs("app stop shop --allow-downtime").await;
    test.cluster.kill_daemon(0).unwrap();
    user.soon_runs("app remove shop --yes").await;
    let refusal = user.is_refused(&apply, "still being removed").await;
    user.runs(&format!("{} --yes", command(&refusal, "node remove").replace("NODE", "n1"))).await;
    user.soon_runs(&apply).await;
}
