//! The sample `ledger` behind the proxy, and the checkout from which it is deployed.

use crate::support::TestCluster;
use chaos_tests::artifacts::{self, LEDGER_SOURCES};
use chaos_tests::checkout::{Checkout, SPEC};
use chaos_tests::wait;
use std::time::Duration;

pub(super) const DOMAIN: &str = "ledger.example.com";
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Ledger {
    pub(super) test: TestCluster,
    pub(super) checkout: Checkout,
}

impl Ledger {
    /// Deploys nothing yet. Only the first of the `hosts` is in the cluster. `lines` are added to the spec.
    pub(super) async fn on_first_of(hosts: u8, lines: &str) -> Self {
        let mut test = TestCluster::prepared(hosts).await;
        test.cluster.enable_proxies().unwrap();
        test.cluster.start_daemon(0).await.unwrap();
        test.ctl().run(&["cluster", "init"]).await.unwrap();

        let mut checkout = Checkout::empty(&test.path().join("developer"), test.ctl().program()).unwrap();
        test.ctl().socket().clone_into(&mut checkout.socket);
        let vendor = artifacts::sqlite_driver().await.unwrap();
        checkout
            .shell(&format!("cp -r '{LEDGER_SOURCES}/.' '{}' .; git init -q", vendor.display()))
            .await
            .unwrap();
        // The hosts share a machine with each other and with other tests, so they need their own roots and ports.
        let [a, b, distribution, _of_slot_b] = [(); 4].map(|()| test.cluster.another_app_port().unwrap());
        let spec = format!(
            "name = 'ledger'\nroot = '{}/{{{{node.name}}}}/opt/ledger'\ndistribution.port = {distribution}\n\
             proxy = {{ domains = ['{DOMAIN}'], ports = [{a}, {b}] }}\n\
             task = [{{ name = 'migrate', run = ['bin/ledger', 'eval', 'Ledger.Release.migrate()'] }}]\n\
             upgrade.bake = '1s'\nhealth.interval = '500ms'\nhealth.unhealthy_after = 20\n{lines}\n",
            test.cluster.directory().display()
        );
        checkout.write(SPEC, &spec).unwrap();
        Self { test, checkout }
    }

    /// Commits the checkout, and returns what the deploy prints.
    pub(super) async fn deploy(&self) -> String {
        self.checkout.commit("Change the ledger").await.unwrap();
        self.run("deploy --yes").await
    }

    pub(super) async fn run(&self, arguments: &str) -> String {
        self.checkout.expect(0, arguments).await.unwrap()
    }

    pub(super) async fn join_other_hosts(&mut self) {
        for index in 1..self.test.cluster.members().len() {
            self.test.cluster.start_daemon(index).await.unwrap();
            let token = self.test.ctl().token().await.unwrap();
            self.test.cluster.ctl(index).run(&["cluster", "join", &token]).await.unwrap();
        }
        self.test.cluster.wait_until_settled().await.unwrap();
    }

    /// Waits until the host's proxy responds with 200, and returns the body.
    pub(super) async fn page(&self, host: usize, path: &str) -> String {
        let responds = async || {
            let response = self.test.cluster.proxy(host).get(DOMAIN, path, "").await?;
            anyhow::ensure!(response.status == 200, "{response:?}");
            Ok(Some(response.body))
        };
        wait::until(&format!("host {host} serves {path}"), PATIENCE, responds).await.unwrap()
    }
}
