//! A start script that calls the release's own script, as one that migrates the database does.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::GREETING;
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn only_a_real_start_runs_a_nested_call() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = test.hello("").await;
    checkout.configure_at_boot("System.fetch_env!(\"ADDRESS\")").await.unwrap();
    checkout.expect(0, "deploy --yes").await.unwrap();

    let database = test.path().join("database");
    let migrate = |row: &str| format!("eval 'File.write!({database:?}, \"{row}\", [:append])'");
    let real_script = test.cluster.directory().join("n1/opt/hello/versions/1.0.0/bin/hello");
    let script = format!(
        "if [ \"$RELEASE_COMMAND\" = start ]; then\n\
         \"$RELEASE_ROOT/bin/hello\" {} >/dev/null 2>&1\n\
         \"$RELEASE_ROOT/bin/migrate\"\n\
         RELEASE_VSN=1.0.0 {real_script:?} {}\n\
         export WORKERS=\"$(\"$RELEASE_ROOT/bin/hello\" eval 'IO.write(2)')\"\n\
         fi\n",
        migrate("a"),
        migrate("c"),
    );
    // Only the output of a real call can be parsed.
    let parse = "import Config\nString.to_integer(System.get_env(\"WORKERS\", \"1\"))";
    checkout.edit("config/runtime.exs", "import Config", parse).unwrap();
    checkout.shell("mkdir -p rel/overlays/bin").await.unwrap();
    checkout.write("rel/env.sh.eex", &script).unwrap();
    let overlay = format!("#!/bin/sh\ncd -P -- \"$(dirname -- \"$0\")\"\nexec ./hello {}\n", migrate("b"));
    checkout.write("rel/overlays/bin/migrate", &overlay).unwrap();
    checkout.shell("chmod +x rel/overlays/bin/migrate").await.unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    checkout.commit("Migrate at each start").await.unwrap();

    for plan in ["deploy --dry-run", "deploy --dry-run --restart"] {
        assert_says(&checkout.expect(0, plan).await.unwrap(), &["skipped a nested call"]);
        assert!(!database.exists(), "{plan} has migrated");
    }
    assert_says(&checkout.expect(0, "deploy --yes").await.unwrap(), &["is completed"]);
    assert_eq!(fs::read_to_string(&database).unwrap(), "abc");
}
