//! Secrets reach the app intact, and are masked everywhere else.

use crate::support::{TestCluster, assert_says};
use chaos_tests::crowd::{APP, Crowd, NEW, OLD, completed};
use std::fs;

const PASSWORD: &str = "Tr0ub/4dor+\"grüße\"&horse";

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_arrives_intact_and_is_masked_in_every_form_that_a_task_or_a_crash_prints() {
    let test = TestCluster::formed(1).await;
    let crowd = Crowd::push(&test.cluster).await.unwrap();
    let spec = r#"environment.DATABASE_URL = "ecto://crowd:{{secret.DB}}@db/products"
environment.MIX_ENV = "prod""#;
    crowd.apply(spec).await.unwrap();
    crowd
        .ctl
        .run_with_input(&["app", "secret", "set", APP, "DB", "-"], &format!("\u{feff}{PASSWORD}\r\n"))
        .await
        .unwrap();
    completed(&crowd.ctl.roll(APP, OLD).await.unwrap()).unwrap();
    assert_says(&crowd.rpc(r#"io:put_chars(os:getenv("DATABASE_URL"))."#).await.unwrap(), &[PASSWORD]);

    let print = r#"[_, _, Rest] = string:split(os:getenv("DATABASE_URL"), ":", all), [P, _] = string:split(Rest, "@"),
B = unicode:characters_to_binary(P),
io:format("no table products ~ts ~p ~tp ~w ~P ~s~n", [P, B, P, B, B, 5, uri_string:quote(P)]), error({bad, P})."#;
    let task = format!("{spec}\n[[task]]\nname = \"print\"\nrun = [\"bin/crowd\", \"eval\", '''{print}''']");
    crowd.apply(&task).await.unwrap();
    let rolled = crowd.ctl.roll(APP, NEW).await.unwrap();
    assert_says(&rolled.tasks[0].output, &["no table products"]);

    let mut output =
        rolled.tasks[0].output.clone() + &fs::read_to_string(test.cluster.members()[0].log()).unwrap();
    for command in [&["status"][..], &["events"], &["rollout", "show", &rolled.summary.id]] {
        output += &crowd.ctl.try_run(command).await.unwrap().stdout;
    }
    for piece in ["Tr0ub", "4dor", "horse", "84,114,48,117"] {
        assert!(!output.contains(piece), "{piece} is in: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn importing_the_file_of_another_environment_asks_a_person_and_refuses_a_script() {
    let test = TestCluster::formed(1).await;
    let path = |name: &str| test.path().join(name).to_string_lossy().into_owned();
    let ada = path("ada");
    test.ctl().run(&["operator", "add", "ada", "--role", "operator", "--out", &ada]).await.unwrap();
    fs::write(path("shop.toml"), "name = 'shop'\n[env.e2e-staging]\n[env.e2e-production]").unwrap();
    fs::write(path(".env.production"), "A=value").unwrap();
    let import = format!(
        "--identity {ada} --spec {} --env e2e-staging secrets import {}",
        path("shop.toml"),
        path(".env.production")
    );
    let warning = "is named after production, but its secrets go to e2e-staging";
    assert_says(&test.on_terminal(1, &import, "n\n").await, &[warning, "no secret was set"]);
    let with = |flag| Vec::from_iter(import.split(' ').chain([flag]));
    assert_says(&test.ctl().expect_refusal(&with("--yes")).await.unwrap(), &[warning, "`--force`"]);
    let imported = test.ctl().run(&with("--force")).await.unwrap();
    assert_says(&imported.stderr, &["using environment e2e-staging", warning]);
    assert_says(&imported.stdout, &["secret A set"]);
}
