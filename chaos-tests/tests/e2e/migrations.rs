//! Deploys and rollbacks of releases with migrations.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::SPEC;
use std::time::Duration;

const MIGRATION: &str = "20270101120000_rename_title.exs";

/// A file stands for the column that the pages read.
const SERVER: &str = r#"
  defp serve(socket) do
    case :gen_tcp.recv(socket, 0) do
      {:ok, ~c"\r\n"} ->
        status = if File.exists?(COLUMN), do: "200 OK", else: "500 Internal Server Error"
        :gen_tcp.send(socket, "HTTP/1.1 #{status}\r\ncontent-length: 0\r\n\r\n")
        serve(socket)

      {:ok, _header} -> serve(socket)
      {:error, _closed} -> :ok
    end
  end

  def greet(socket) do
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_across_a_migration_is_a_risk_and_returns_if_it_takes_the_site_down() {
    let mut test = TestCluster::prepared(1).await;
    test.cluster.enable_proxies().unwrap();
    test.cluster.form().await.unwrap();
    let (checkout, port) = test.hello("").await;
    checkout.overlap_behind_proxy([port, test.cluster.another_app_port().unwrap()]).unwrap();
    let column = format!("{:?}", checkout.home.join("title"));
    checkout.edit("lib/server.ex", "  defp serve(socket) do\n", &SERVER.replace("COLUMN", &column)).unwrap();
    checkout
        .shell("mkdir -p priv/repo/migrations; touch priv/repo/migrations/1_create.exs ../title")
        .await
        .unwrap();
    checkout.commit("Show titles").await.unwrap();
    assert_says(&checkout.expect(1, "deploy --yes").await.unwrap(), &["no task runs", "`task = []`"]);
    checkout.edit(SPEC, "upgrade.bake", "task = []\nupgrade.bake").unwrap();
    checkout.commit("Migrate by hand").await.unwrap();
    assert_says(&checkout.expect(0, "deploy --yes").await.unwrap(), &["1 new migration", "1_create.exs"]);

    checkout.shell(&format!("touch priv/repo/migrations/{MIGRATION}; mv ../title ../name")).await.unwrap();
    checkout.edit("lib/server.ex", "/title", "/name").unwrap();
    checkout.commit("Rename the title").await.unwrap();
    assert_says(
        &checkout.expect(0, "deploy --yes --restart").await.unwrap(),
        &["1 new migration", MIGRATION],
    );

    let kept = format!("stay applied: {MIGRATION}");
    let declined = test.on_terminal(1, "rollback hello", "n\n").await;
    assert_says(&declined, &[&kept, "Continue anyway?", "nothing was changed"]);
    assert_says(&checkout.expect(1, "rollback --yes").await.unwrap(), &[&kept, "`--force`"]);
    let proxy = test.cluster.proxy(0);
    assert_eq!(proxy.get("hello.test", "/", "").await.unwrap().status, 200);

    let visitors = async {
        loop {
            proxy.get("hello.test", "/", "").await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let rollbacks = async {
        let returned = checkout.expect(3, "rollback --force").await.unwrap();
        assert_says(&returned, &[&kept, "5xx", "`--allow-downtime`"]);
        assert_eq!(proxy.get("hello.test", "/", "").await.unwrap().status, 200);
        let kept = checkout.expect(0, "rollback --force --allow-downtime").await.unwrap();
        assert_says(&kept, &["is completed", "failed"]);
        assert_eq!(proxy.get("hello.test", "/", "").await.unwrap().status, 500);
    };
    tokio::select! {
        () = rollbacks => {}
        never = visitors => never,
    }

    // A later release no longer has the migration, but the database still does.
    checkout.shell(&format!("cd priv/repo/migrations; mv {MIGRATION} 3_index.exs")).await.unwrap();
    checkout.commit("Add an index").await.unwrap();
    checkout.expect(0, "deploy --yes --restart").await.unwrap();
    assert_says(&test.on_terminal(1, "rollback hello", "n\n").await, &[MIGRATION, "3_index.exs"]);
}
