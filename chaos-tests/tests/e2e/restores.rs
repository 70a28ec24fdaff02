//! After `cluster restore` on empty hosts, one `relupctl deploy` brings an app back.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, Visitor, quick_spec};
use chaos_tests::wait;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

/// An app with a secret and a task. Two commits of it were deployed, the second with a suffix in its version.
struct Site {
    test: TestCluster,
    checkout: Checkout,
    port: u16,
    /// Each run of the task appends a byte.
    migrations: PathBuf,
    /// The short ID of the first commit.
    first: String,
}

impl Site {
    async fn deployed(size: u8) -> Self {
        let test = TestCluster::formed(size).await;
        let mut checkout =
            Checkout::of_hello(&test.path().join("developer"), test.ctl().program()).await.unwrap();
        checkout.socket = test.ctl().socket().to_owned();
        let (port, migrations) = (test.cluster.another_app_port().unwrap(), test.path().join("migrations"));
        let root = format!("root = \"{}/{{{{node.name}}}}/opt/hello\"", test.cluster.directory().display());
        let task = format!(
            "[[task]]\nname = 'migrate'\nrun = ['bin/hello', 'eval', 'File.write!(\"{}\", \"x\", [:append])']\n",
            migrations.display()
        );
        checkout.write(SPEC, &format!("{}{task}", quick_spec(&root, port))).unwrap();
        checkout.edit(SPEC, "PORT =", "TOKEN = \"{{secret.TOKEN}}\", PORT =").unwrap();
        let first = checkout.commit("Add a spec").await.unwrap();
        fs::write(checkout.home.join("env"), "TOKEN=open-sesame\n").unwrap();
        let site = Self { test, checkout, port, migrations, first };
        site.says(0, "app secret import ../env", &["secret TOKEN set"]).await;
        site.says(0, "deploy --yes", &["is completed"]).await;
        site.checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
        let second = site.checkout.commit("Welcome visitors").await.unwrap();
        site.says(0, "deploy --yes", &[&format!("1.0.0+g{second}"), "is completed"]).await;
        assert_eq!(site.migrations(), 2);
        site
    }

    async fn says(&self, code: i32, arguments: &str, parts: &[&str]) {
        assert_says(&self.checkout.expect(code, arguments).await.unwrap(), parts);
    }

    fn migrations(&self) -> usize {
        fs::read(&self.migrations).unwrap().len()
    }

    /// Takes a backup, empties every host, restores the first, and joins the others again.
    async fn lose_and_restore(&mut self) {
        let (ctl, size) = (self.test.ctl(), self.test.cluster.members().len());
        let backup = self.test.path().join("backup").to_string_lossy().into_owned();
        ctl.run(&["cluster", "backup", &backup, "--unencrypted"]).await.unwrap();
        self.says(0, "app stop hello --allow-downtime", &[]).await;
        wait::until("every VM has stopped", PATIENCE, async || {
            let shown: serde_json::Value = ctl.json(&["app", "show", "hello"]).await?;
            let instances = shown["instances"].as_array().cloned().unwrap_or_default();
            let down = instances.iter().filter(|instance| instance["run_state"] == "down").count();
            Ok((down == size).then_some(()))
        })
        .await
        .unwrap();
        for index in 0..size {
            self.test.cluster.kill_daemon(index).unwrap();
        }
        for index in 0..size {
            let member = &self.test.cluster.members()[index];
            fs::remove_dir_all(member.state_dir()).unwrap();
            fs::remove_dir_all(member.run_dir()).unwrap();
            fs::create_dir(member.run_dir()).unwrap();
            fs::remove_dir_all(self.test.cluster.directory().join(member.name()).join("opt/hello")).unwrap();
            self.test.cluster.start_daemon(index).await.unwrap();
        }
        // As on another computer, the next build has another cookie.
        self.checkout.shell("rm -rf _build").await.unwrap();

        ctl.run(&["cluster", "restore", &backup]).await.unwrap();
        wait::until("the cluster accepts changes again", PATIENCE, async || {
            Ok((ctl.try_run(&["cluster", "token"]).await?.code == 0).then_some(()))
        })
        .await
        .unwrap();
        for index in 1..size {
            let token = ctl.token().await.unwrap();
            self.test.cluster.ctl(index).run(&["cluster", "join", &token]).await.unwrap();
        }
        let log = self.test.cluster.members()[0].log();
        wait::until("the leader has postponed the catch-up", PATIENCE, async || {
            Ok(fs::read_to_string(&log)?.contains("cannot catch up").then_some(()))
        })
        .await
        .unwrap();
        let nothing = ["app hello does not run", "`relupctl deploy`", &format!("0 of {size}")];
        self.says(0, "status", &nothing).await;
    }

    /// Checks the greeting and the secret on every node.
    async fn assert_serves(&self, greeting: &str) {
        for (node, address) in self.test.cluster.apps_at(self.port) {
            let answer = Visitor::connect(address).await.unwrap().visit().await.unwrap();
            assert!(answer.starts_with(greeting), "{node}: {answer}");
            let rpc = format!("app rpc hello System.get_env(\"TOKEN\") --node {node}");
            self.says(0, &rpc, &["open-sesame"]).await;
        }
    }
}

async fn the_same_commit_is_deployed_again(size: u8) -> Site {
    let mut site = Site::deployed(size).await;
    site.lose_and_restore().await;
    site.says(0, "deploy --yes", &["First installation", "is completed"]).await;
    site.assert_serves("Welcome,").await;
    assert_eq!(site.migrations(), 2, "the task has run for this commit");
    site.says(0, "app show --history", &["\"Add a spec\"", "\"Welcome visitors\""]).await;
    site.says(0, "deploy --yes", &["Nothing to do"]).await;
    site
}

async fn a_later_commit_is_deployed(size: u8) -> Site {
    let mut site = Site::deployed(size).await;
    site.lose_and_restore().await;
    site.checkout.edit(GREETING, "Welcome,", "Hi,").unwrap();
    site.checkout.commit("Be brief").await.unwrap();
    site.says(0, "deploy --yes", &["First installation", "is completed"]).await;
    site.assert_serves("Hi,").await;
    assert_eq!(site.migrations(), 3);
    site.says(0, "app show --history", &["\"Add a spec\"", "\"Welcome visitors\"", "\"Be brief\""]).await;
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn one_host_gets_the_same_commit_back_and_the_hint_of_a_refused_rollback_works() {
    let site = the_same_commit_is_deployed_again(1).await;
    let hint = format!("check out commit {} and run `relupctl deploy --force`", site.first);
    site.says(1, "rollback --watch", &["no node has the files of hello 1.0.0+g", &hint]).await;
    site.checkout.shell(&format!("git checkout -q {}; rm -rf _build", site.first)).await.unwrap();
    site.says(0, "deploy --yes --force", &["is completed"]).await;
    site.assert_serves("Hello,").await;
    assert_eq!(site.migrations(), 2, "a downgrade runs no task");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn one_host_gets_a_later_commit() {
    a_later_commit_is_deployed(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn three_hosts_get_the_same_commit_back() {
    the_same_commit_is_deployed_again(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn three_hosts_get_a_later_commit_and_the_next_one_hot() {
    let site = a_later_commit_is_deployed(3).await;
    site.checkout.edit(GREETING, "Hi,", "Good day,").unwrap();
    site.says(0, "deploy --yes --hot", &["Hot upgrade", "is completed"]).await;
    site.says(0, "rollback --watch", &["is completed"]).await;
    site.assert_serves("Hi,").await;
}
