//! A team's ordinary month in CI meets no risk. If it did, the team would pass the flag in every job.

use crate::deploys::hello;
use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING, SPEC, quick_spec};
use chaos_tests::report::{Figure, RunReport};
use std::path::Path;

const STAGING: &str = "deploy --yes --env staging";
const PRODUCTION: &str = "deploy --yes --env production";
const PROMOTE: &str = "deploy --yes --env production --from staging";

const ROLLED_BACK: i32 = 3;

/// Runs a team's commands without a terminal, and records the risks that they meet.
struct Month {
    checkout: Checkout,
    commands: u64,
    risks: Vec<String>,
}

impl Month {
    /// A project that CI deploys to two clusters. Only staging says that it deploys branches.
    async fn begin(staging: &TestCluster, production: &TestCluster) -> Self {
        let (checkout, _) = hello(staging).await;
        let mut contexts = String::new();
        for (name, test) in [("staging", staging), ("production", production)] {
            let identity = test.path().join("identity").display().to_string();
            test.ctl()
                .run(&["operator", "add", "ci", "--role", "operator", "--out", &identity])
                .await
                .unwrap();
            contexts += &format!("contexts.{name}.identity = {identity:?}\n");
        }
        let script =
            format!("mkdir -p ~/.config/relupctl; echo '{contexts}' >~/.config/relupctl/contexts.toml");
        checkout.shell(&format!("{script}\ngit branch -M main")).await.unwrap();
        let root =
            format!("root = \"{}/{{{{node.name}}}}/opt/hello\"", production.cluster.directory().display());
        let live = quick_spec(&root, production.cluster.another_app_port().unwrap());
        let shared = std::fs::read_to_string(checkout.directory.join(SPEC)).unwrap();
        let task = "task = [{ name = 'migrate', run = ['bin/hello', 'version'] }]";
        let spec =
            format!("{shared}{task}\n[env.staging]\nupgrade.branches = true\n[env.production]\n{live}");
        checkout.write(SPEC, &spec).unwrap();
        checkout.commit("Add environments").await.unwrap();
        Self { checkout, commands: 0, risks: Vec::new() }
    }

    /// The command must exit with `code`. After a risk it runs again with the flags, so that every risk is counted.
    async fn ends(&mut self, code: i32, command: &str, said: &str) {
        self.commands += 1;
        let ended = self.checkout.command(command).output().await.unwrap();
        let mut output = String::from_utf8_lossy_owned([ended.stderr, ended.stdout].concat());
        if let Some((_, rest)) = output.split_once("run the same command with `") {
            let accepted = format!("{command} {}", rest.split('`').next().unwrap());
            self.risks.push(format!("{command}: {output}"));
            output = self.checkout.expect(code, &accepted).await.unwrap();
        } else {
            assert_eq!(ended.status.code(), Some(code), "{command}: {output}");
        }
        assert_says(&output, &[said]);
    }

    async fn runs(&mut self, command: &str, said: &str) {
        self.ends(0, command, said).await;
    }

    async fn commit(&self, file: &str, from: &str, to: &str) {
        self.checkout.edit(file, from, to).unwrap();
        self.checkout.commit(&format!("Change {file}")).await.unwrap();
    }

    /// Deploys to staging, and promotes the release.
    async fn ship(&mut self) {
        self.runs(STAGING, "is completed").await;
        self.runs(PROMOTE, "is completed").await;
        self.runs("status --env production", "hello").await;
    }

    async fn features_and_a_migration(&mut self) {
        self.ship().await;
        self.commit(GREETING, "Hello,", "Welcome,").await;
        self.ship().await;
        self.runs(PROMOTE, "Nothing to do").await;
        self.checkout
            .shell("mkdir -p priv/repo/migrations; touch priv/repo/migrations/1_create.exs")
            .await
            .unwrap();
        self.checkout.commit("Add a table").await.unwrap();
        self.runs(STAGING, "1 new migration").await;
        self.runs(PROMOTE, "task migrate").await;
    }

    async fn a_failed_deploy_and_its_fix(&mut self) {
        self.commit("lib/server.ex", "reuseaddr: true", "reuseaddr: :broken").await;
        self.ends(ROLLED_BACK, STAGING, "rolled back").await;
        self.runs("rollout list --env staging", "r4").await;
        self.commit("lib/server.ex", "reuseaddr: :broken", "reuseaddr: true, nodelay: true").await;
        self.ship().await;
    }

    async fn a_new_secret_and_a_variable_that_goes(&mut self) {
        self.checkout.write("../secrets", "API_KEY=first").unwrap();
        self.runs("secrets import ../secrets --env staging", "API_KEY set").await;
        self.runs("secrets import ../secrets --env production", "API_KEY set").await;
        self.commit(SPEC, "PORT =", "API_KEY = '{{secret.API_KEY}}', COLOR = 'red', PORT =").await;
        self.ship().await;
        self.checkout.write("../secrets", "API_KEY=second").unwrap();
        self.runs("secrets import ../secrets --env production", "API_KEY replaced").await;
        self.commit(SPEC, "COLOR = 'red', ", "").await;
        self.ship().await;
    }

    async fn a_rollback_and_its_fix(&mut self) {
        self.commit(GREETING, "Welcome,", "Go away,").await;
        self.ship().await;
        self.runs("rollback --yes --env production", "is completed").await;
        self.commit(GREETING, "Go away,", "Come in,").await;
        self.runs(PRODUCTION, "is completed").await;
    }

    async fn a_rebased_branch_and_main_again(&mut self) {
        let branch = "git checkout -q -b search; touch priv/repo/migrations/2_search.exs";
        self.checkout.shell(branch).await.unwrap();
        self.commit(SPEC, "PORT =", "SEARCH = 'on', PORT =").await;
        self.runs(STAGING, "is completed").await;
        self.checkout.shell("git checkout -q main").await.unwrap();
        self.commit(GREETING, "Come in,", "Good day,").await;
        let rebase = "git -c user.name=Developer -c user.email=developer@example.com rebase -q main search";
        self.checkout.shell(rebase).await.unwrap();
        self.runs(STAGING, "is completed").await;
        self.checkout.shell("git checkout -q main").await.unwrap();
        self.ship().await;
        self.runs("restart --yes --env production", "is completed").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_month_needs_no_flag_but_yes() {
    let (staging, production) = tokio::join!(TestCluster::formed(1), TestCluster::formed(1));
    let mut month = Month::begin(&staging, &production).await;
    Box::pin(month.features_and_a_migration()).await;
    Box::pin(month.a_failed_deploy_and_its_fix()).await;
    Box::pin(month.a_new_secret_and_a_variable_that_goes()).await;
    Box::pin(month.a_rollback_and_its_fix()).await;
    Box::pin(month.a_rebased_branch_and_main_again()).await;

    let mut report = RunReport::default();
    report.push(Figure::exactly("ordinary_month_risks", month.risks.len() as u64, 0));
    report.push(Figure::some("ordinary_month_commands", month.commands));
    if let Some(directory) = std::env::var_os("FIGURES_DIRECTORY") {
        report.write(&Path::new(&directory).join("ordinary_month.json")).unwrap();
    }
    assert_eq!(month.risks, [""; 0]);
    assert!(month.commands >= 30, "only {} commands", month.commands);
}
