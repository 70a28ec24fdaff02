//! What a booting app learns from OTP under relupd, compared with a start by its own script.

use crate::support::{TestCluster, assert_says};
use chaos_tests::checkout::{Checkout, GREETING};
use std::fs;

const QUESTIONS: &str = r#"
defmodule Hello.Questions do
  def ask do
    root = to_string(:code.root_dir())
    relative = &String.replace(to_string(&1), root, "ROOT")
    variables = ~w(RELEASE_NAME RELEASE_VSN RELEASE_ROOT RELEASE_MODE RELEASE_COMMAND RELEASE_PROG ROOTDIR BINDIR)

    answers = [
      releases: :release_handler.which_releases(),
      permanent: :release_handler.which_releases(:permanent),
      script: :init.script_id(),
      status: :init.get_status(),
      arguments: {:init.get_plain_arguments(), System.argv(), :init.get_argument(:progname)},
      code: {:code.get_mode(), Enum.map(:code.get_path(), relative), relative.(:code.which(__MODULE__))},
      priv: relative.(Application.app_dir(:hello, "priv")),
      loaded: Enum.sort(Application.loaded_applications()),
      started: Application.started_applications(),
      spec: Application.spec(:hello),
      sasl: Enum.sort(Application.get_all_env(:sasl)),
      names: {node(), :inet.gethostname(), :net_adm.localhost()},
      system: Enum.map([:otp_release, :version, :schedulers, :process_limit], &:erlang.system_info/1),
      log_level: :logger.get_primary_config().level,
      variables: for(name <- variables, do: {name, relative.(System.get_env(name))})
    ]

    File.write!(ANSWERS, inspect(answers, pretty: true, limit: :infinity))
    if System.get_env("ONLY_ASK"), do: System.halt()
  end
end
"#;

/// Returns the answers.
async fn assert_same_answers(checkout: &Checkout, deploy: &str) -> String {
    let answers = checkout.home.join("answers");
    checkout.commit("Change the release").await.unwrap();
    checkout.expect(0, deploy).await.unwrap();
    let under_relupd = fs::read_to_string(&answers).unwrap();
    fs::remove_file(&answers).unwrap();
    let own_start = "MIX_ENV=prod mix release --overwrite --path ../own; ONLY_ASK=1 RELEASE_DISTRIBUTION=none ../own/bin/hello start";
    checkout.shell(own_start).await.unwrap();
    assert_eq!(under_relupd, fs::read_to_string(&answers).unwrap(), "{deploy}");
    fs::remove_file(&answers).unwrap();
    under_relupd
}

#[tokio::test(flavor = "multi_thread")]
async fn a_booting_app_gets_the_same_answers_from_otp_as_under_its_own_script() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = test.hello("").await;
    let answers = format!("{:?}", checkout.home.join("answers"));
    checkout.write("lib/questions.ex", &QUESTIONS.replace("ANSWERS", &answers)).unwrap();
    checkout.edit("lib/application.ex", "visits =", "Hello.Questions.ask()\n    visits =").unwrap();
    assert_says(&assert_same_answers(&checkout, "deploy --yes").await, &[":permanent}"]);

    // This build has the same version, so it is deployed under another one.
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    assert_same_answers(&checkout, "deploy --yes --restart").await;

    checkout.edit("mix.exs", "1.0.0", "1.1.0").unwrap();
    assert_says(&assert_same_answers(&checkout, "deploy --yes --restart").await, &["1.1.0"]);
}
