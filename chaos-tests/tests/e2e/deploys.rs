//! `relupctl init` and `relupctl deploy`, with real checkouts, build tools and VMs.

use crate::support::{TestCluster, assert_says};
use chaos_tests::artifacts::Binaries;
use chaos_tests::checkout::{Checkout, GREETING, SPEC, Stopper, Visitor, quick_spec};
use chaos_tests::cluster::free_port;
use chaos_tests::wait;
use rustix::process::{Pid, Signal, kill_process};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

fn root(test: &TestCluster) -> String {
    format!("root = \"{}/{{{{node.name}}}}/opt/hello\"", test.cluster.directory().display())
}

/// A checkout with a spec, and the app's address on the first node.
pub(crate) async fn hello(test: &TestCluster) -> (Checkout, SocketAddr) {
    let mut checkout =
        Checkout::of_hello(&test.path().join("developer"), test.ctl().program()).await.unwrap();
    checkout.socket = test.ctl().socket().to_owned();
    let port = test.cluster.another_app_port().unwrap();
    checkout.write(SPEC, &quick_spec(&root(test), port)).unwrap();
    checkout.commit("Add a spec").await.unwrap();
    (checkout, test.cluster.apps_at(port)[0].1)
}

pub(crate) async fn says(checkout: &Checkout, code: i32, arguments: &str, parts: &[&str]) {
    assert_says(&checkout.expect(code, arguments).await.unwrap(), parts);
}

async fn visit(app: SocketAddr) -> String {
    Visitor::connect(app).await.unwrap().visit().await.unwrap()
}

/// Makes the spec use the secrets A and B, and sets them.
async fn import_secrets(checkout: &Checkout) {
    checkout.edit(SPEC, "PORT =", "A = \"{{secret.A}}\", B = \"{{secret.B}}\", PORT =").unwrap();
    says(checkout, 1, "deploy --yes", &["these secrets of hello are not set: A, B"]).await;
    assert!(!checkout.directory.join("_build").exists());
    checkout.write(".env", "A=real\nB=$(op read op://shop/B)\n").unwrap();
    says(checkout, 1, "app secret import .env", &["line 2: B is a command", "app secret import hello -"])
        .await;
    checkout.write(".env.production", "A=ecto://$USER@db\n").unwrap();
    says(
        checkout,
        0,
        "app secret import .env.production",
        &["would read A on line 1 differently", "git does not ignore .env.production"],
    )
    .await;
    checkout.shell("rm .env.production").await.unwrap();
    checkout.write(".env", "export A='p$ss word' # comment\r\nB=\"one\ntwo\"\nC=\n").unwrap();
    says(checkout, 1, "app secret import helo .env", &["this project's app is hello"]).await;
    checkout.write("worker.toml", "name = 'worker'").unwrap();
    says(checkout, 0, "app secret import worker .env", &["secret B set for app worker"]).await;
    checkout.shell("rm worker.toml").await.unwrap();
    says(checkout, 0, "app secret import .env", &["A replaced", "secret B set for app hello", "skipped C"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_secrets_stop_a_deploy_before_the_build_and_are_imported_from_a_file() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    import_secrets(&checkout).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_settings_need_no_build_and_run_the_tasks_only_on_request() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    let task = "task = [{ name = 'migrate', run = ['bin/hello', 'version'] }]\nupgrade.bake";
    checkout.edit(SPEC, "upgrade.bake", task).unwrap();
    checkout.edit(SPEC, "PORT =", "A = \"{{secret.A}}\", PORT =").unwrap();
    checkout.commit("Add a task and a secret").await.unwrap();
    let set_secret =
        async |value| test.ctl().run_with_input(&["secrets", "set", "hello", "A"], value).await.unwrap();
    set_secret("first").await;
    says(&checkout, 0, "deploy --yes", &["Building", "task migrate"]).await;
    says(&checkout, 1, "deploy --yes --run-tasks", &["Building", "no task was run"]).await;

    set_secret("second").await;
    let output = checkout.expect(0, "deploy --yes").await.unwrap();
    assert!(
        output.contains("is completed") && !output.contains("Building") && !output.contains("migrate"),
        "{output}"
    );
    says(&checkout, 0, "restart --run-tasks --watch", &["migrate: hello 1.0.0", "is completed"]).await;

    checkout.edit(SPEC, "PORT =", "COLOR = \"red\", PORT =").unwrap();
    says(&checkout, 0, "deploy --dry-run", &["not built again", "environment.COLOR"]).await;
    checkout.commit("Choose a color").await.unwrap();
    says(&checkout, 0, "deploy --dry-run", &["not built again"]).await;
    for change in ["echo \"build.tool = 'mix'\" >>relupd.app.toml", "git checkout -q .; touch lib/new.ex"] {
        checkout.shell(change).await.unwrap();
        says(&checkout, 0, "deploy --dry-run", &["Building"]).await;
    }
    checkout.commit("Add a file").await.unwrap();
    says(&checkout, 0, "deploy --dry-run", &["Building"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all runs it"]
async fn a_checkout_goes_through_a_day_of_deploys() {
    let test = TestCluster::formed(2).await;
    let (checkout, app) = hello(&test).await;
    import_secrets(&checkout).await;
    checkout.commit("Use secrets").await.unwrap();
    says(
        &checkout,
        0,
        "deploy --dry-run",
        &["hello 1.0.0 \"Use secrets\": ", "First installation on 2 nodes"],
    )
    .await;
    says(&checkout, 0, "app list", &["no apps yet"]).await;
    says(&checkout, 0, "deploy --yes", &["already uploaded", "is completed"]).await;
    says(&checkout, 0, "app rpc Enum.map(~w(A)++~w(B),&System.get_env/1)", &[r#"["p$ss word", "one\ntwo"]"#])
        .await;
    checkout.commit("Change no file").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["Nothing to do"]).await;

    let mut visitor = Visitor::connect(app).await.unwrap();
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    let first = checkout.commit("Welcome visitors").await.unwrap();
    let version = format!("1.0.0+g{first}");
    says(&checkout, 0, "deploy --yes", &[&version, ": 1 file changed", "Hot upgrade from 1.0.0 on 2 nodes"])
        .await;
    assert_eq!(visitor.visit().await.unwrap(), "Welcome, visitor 1");
    for command in ["status", "app show --history", "events"] {
        says(&checkout, 0, command, &[&format!("{first} \"Welcome visitors\" by Developer")]).await;
    }
    checkout.edit(GREETING, "Welcome,", "Hi,").unwrap();
    says(
        &checkout,
        0,
        "deploy --yes --restart",
        &[&format!("{version}."), "with uncommitted changes", "by restart"],
    )
    .await;
    assert_eq!(visit(app).await, "Hi, visitor 1");
    checkout.edit(GREETING, "Hi,", "Good day,").unwrap();
    says(&checkout, 0, "deploy --yes", &["Hot upgrade"]).await;
    says(&checkout, 0, "rollback --watch", &["is completed"]).await;
    assert_eq!(visit(app).await, "Hi, visitor 2", "the method of one deploy does not stay in the spec");

    checkout.edit(GREETING, "Good day,", "Hi,").unwrap();
    checkout.edit(SPEC, "PORT =", "COLOR = \"red\", PORT =").unwrap();
    says(
        &checkout,
        0,
        "deploy --dry-run",
        &["New settings on 2 nodes, by restart", "spec changes: environment.COLOR"],
    )
    .await;
    says(&checkout, 1, "deploy --yes --hot", &["needs a restart, so nothing was deployed"]).await;
    assert!(!checkout.expect(0, "app show").await.unwrap().contains("COLOR"));
    says(&checkout, 0, "deploy --yes", &["is completed"]).await;
    checkout.edit(SPEC, "0s", "1ms").unwrap();
    says(&checkout, 0, "deploy --yes", &["spec changes: upgrade.bake", "spec applied"]).await;

    checkout.shell("git checkout -q lib; git reset -q --soft HEAD~").await.unwrap();
    checkout.edit("lib/server.ex", "reuseaddr: true", "reuseaddr: true, nodelay: true").unwrap();
    checkout.commit("Send without delay").await.unwrap();
    says(
        &checkout,
        1,
        "deploy --yes --hot",
        &["restart: Hello.Server.start_link/1 changed", "is not an ancestor of this one"],
    )
    .await;
    checkout.edit(SPEC, "upgrade.bake", "upgrade.safe_modules = [\"Hello.Server\"]\nupgrade.bake").unwrap();
    let mut visitor = Visitor::connect(app).await.unwrap();
    says(&checkout, 0, "deploy --dry-run --hot", &["Hot upgrade"]).await;
    assert!(visitor.visit().await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_that_cannot_work_changes_nothing() {
    let test = TestCluster::formed(1).await;
    let (checkout, _) = hello(&test).await;
    says(&checkout, 1, "deploy", &["pass --yes"]).await;
    says(&checkout, 1, "init", &["already exists"]).await;
    checkout.edit(GREETING, "end", "dne").unwrap();
    says(&checkout, 1, "deploy --yes", &["TokenMissingError", "the build failed"]).await;
    checkout.edit(GREETING, "dne", "end").unwrap();

    checkout
        .edit(
            SPEC,
            "upgrade.bake",
            "build = { command = 'touch began; exec sleep 600', archive = 'out' }\nupgrade.bake",
        )
        .unwrap();
    let building = checkout.command("deploy --yes").stderr(Stdio::piped()).spawn().unwrap();
    let has_begun = async || Ok(checkout.directory.join("began").exists().then_some(()));
    wait::closely("the build has begun", Duration::from_secs(60), has_begun).await.unwrap();
    says(&checkout, 1, "deploy --yes", &["another deploy is building this project"]).await;
    kill_process(Pid::from_raw(building.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
    assert_says(
        &String::from_utf8(building.wait_with_output().await.unwrap().stderr).unwrap(),
        &["interrupted; nothing was deployed"],
    );

    let for_a_mac =
        r"MIX_ENV=prod mix release --path out; printf \\317\\372\\355\\376 >$(ls out/erts-*/bin/beam.smp)";
    checkout.edit(SPEC, "touch began; exec sleep 600", for_a_mac).unwrap();
    says(&checkout, 1, "deploy --yes", &["it was built for macOS"]).await;
    says(&checkout, 0, "release list", &["no releases yet"]).await;
    says(&checkout, 0, "app list", &["no apps yet"]).await;

    checkout.shell("rm -rf .git out; MIX_ENV=prod mix release --path out").await.unwrap();
    checkout.edit(SPEC, "\"0s\"", "\"100s\"").unwrap();
    says(&checkout, 5, "deploy out --yes --timeout 10s", &["the rollout continues"]).await;
    says(&checkout, 1, "deploy --yes", &["rollout r1 of hello is in progress"]).await;
    checkout.shell("rm mix.exs relupd.app.toml").await.unwrap();
    says(&checkout, 1, "deploy --yes", &["run `relupctl init`"]).await;
    says(&checkout, 1, "init", &["no project found"]).await;
    says(&checkout, 2, "app logs", &["<APP>"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bytes_from_staging_are_promoted_to_production() {
    let (staging, production) = tokio::join!(TestCluster::formed(1), TestCluster::formed(1));
    let (checkout, _) = hello(&staging).await;
    let (port, mut contexts) = (production.cluster.another_app_port().unwrap(), String::new());
    for (name, test) in [("staging", &staging), ("live", &production)] {
        let identity = test.path().join("identity").display().to_string();
        test.ctl().run(&["operator", "add", "ci", "--role", "operator", "--out", &identity]).await.unwrap();
        contexts += &format!("contexts.{name}.identity = {identity:?}\n");
    }
    checkout
        .shell(&format!("mkdir -p ~/.config/relupctl; echo '{contexts}' >~/.config/relupctl/contexts.toml"))
        .await
        .unwrap();
    let live = quick_spec(&root(&production), port);
    let spec = std::fs::read_to_string(checkout.directory.join(SPEC)).unwrap();
    checkout
        .write(SPEC, &format!("{spec}[env.staging]\n[env.production]\ncontext = 'live'\n{live}"))
        .unwrap();
    for command in ["deploy --yes", "app stop", "app apply relupd.app.toml", "rollback"] {
        says(&checkout, 1, command, &["choose one with --env: production, staging"]).await;
    }
    says(&checkout, 1, "rollout start p9 --env staging", &["`relupctl --env staging plan "]).await;
    says(&checkout, 1, "deploy --yes --env production --context staging", &["uses context live"]).await;
    says(&checkout, 1, "deploy --yes --env production --from staging", &["nothing has been deployed there"])
        .await;
    for (from, to, how) in [("Hello,", "Hi,", "First installation"), ("Hi,", "Welcome,", "Hot upgrade")] {
        checkout.edit(GREETING, from, to).unwrap();
        let commit = checkout.commit(to).await.unwrap();
        says(&checkout, 0, "deploy --yes --env staging", &[how]).await;
        let promoted = checkout.expect(0, "deploy --yes --env production --from staging").await.unwrap();
        assert!(promoted.contains(how) && !promoted.contains("Building"), "{promoted}");
        says(&checkout, 0, "status --env production", &[&commit]).await;
    }
    assert_eq!(visit(production.cluster.apps_at(port)[0].1).await, "Welcome, visitor 1");
    let manifests = async |test: &TestCluster| {
        let releases: Vec<serde_json::Value> = test.ctl().json(&["release", "list"]).await.unwrap();
        Vec::from_iter(releases.into_iter().map(|release| release["manifest"].clone()))
    };
    assert_eq!(manifests(&staging).await, manifests(&production).await);
    says(&checkout, 0, "app apply relupd.app.toml --env production", &["spec applied"]).await;
}

/// A real sshd serves each connection on a pipe, so it opens no port. Its sessions have a home of their own.
const BUILD_HOST: &str = r#"
    mkdir -p ~/bin ~/builder; ssh-keygen -q -t ed25519 -N '' -f ~/key
    printf '%s\n' "HostKey $HOME/key" "AuthorizedKeysFile $HOME/key.pub" 'StrictModes no' "SetEnv HOME=$HOME/builder" \
        'ForceCommand cd && eval "$SSH_ORIGINAL_COMMAND"' >~/sshd_config
    echo "PATH=$PATH" >~/builder/.profile
    echo "builder $(cat ~/key.pub)" >~/known_hosts
    [ "$(id -u)" != 0 ] || mkdir -p /run/sshd
    printf '%s\n' "ProxyCommand $(PATH=$PATH:/usr/sbin command -v sshd) -i -f $HOME/sshd_config" "IdentityFile $HOME/key" \
        "UserKnownHostsFile $HOME/known_hosts" 'BatchMode yes' 'RequestTTY force' 'RemoteCommand tmux' >~/ssh_config
    git config --global core.sshCommand false; git config --global push.gpgSign true
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" ~/ssh_config >~/bin/ssh; chmod +x ~/bin/ssh
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_rebar3_project_with_versions_from_git_is_built_on_another_host() {
    let test = TestCluster::formed(1).await;
    let mut checkout = Checkout::empty(&test.path().join("developer"), test.ctl().program()).unwrap();
    checkout.socket = test.ctl().socket().to_owned();
    checkout.shell("cd ..; rebar3 new release hello; cd hello; git init -q; echo secret >>.gitignore; touch secret gone").await.unwrap();
    checkout.shell(BUILD_HOST).await.unwrap();
    checkout.edit("rebar.config", "\"0.1.0\"", "git").unwrap();
    checkout.edit("apps/hello/src/hello.app.src", "\"0.1.0\"", "git").unwrap();
    let module = "apps/hello/src/hello.erl";
    checkout.write(module, "-module(hello).\n-export([text/0]).\n-record(r, {a = one}).\ntext() -> (id(#r{}))#r.a.\nid(R) -> persistent_term:get(r, R).\n").unwrap();
    assert!(!checkout.expect(0, "init").await.unwrap().contains("lacks"));
    let own =
        format!("{}\nbuild.host = 'builder'\nhealth.interval = '100ms'\nupgrade.bake = '0s'", root(&test));
    checkout.set_keys(&own).unwrap();
    says(&checkout, 1, "deploy --yes", &["a build on builder needs a git commit"]).await;
    checkout.commit("Begin").await.unwrap();
    checkout.shell("git tag 2.0.0").await.unwrap();
    says(&checkout, 0, "deploy --yes", &["Building hello with rebar3 on builder", "hello 2.0.0 \"Begin\""])
        .await;

    checkout.shell("rm gone; git checkout -q --detach").await.unwrap();
    checkout.commit("Tidy up").await.unwrap();
    checkout.edit(module, "one", "two").unwrap();
    says(&checkout, 0, "deploy --yes --hot", &["hello 2.0.0+build.", "Hot upgrade from 2.0.0"]).await;
    says(&checkout, 0, "app rpc hello:text().", &["two"]).await;
    let there = checkout.shell("ls ~/builder/.cache/relupctl/*").await.unwrap();
    assert!(there.contains("_build") && !there.contains("secret") && !there.contains("gone"), "{there}");
    assert!(!checkout.directory.join("_build/prod").exists());

    checkout.shell("sed -i '1i ProxyCommand wc -c' ~/ssh_config").await.unwrap();
    says(&checkout, 1, "deploy --yes --timeout 2s", &["the build host builder did not answer in 2s"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn init_says_what_a_project_lacks() {
    let home = tempfile::tempdir().unwrap();
    let checkout = Checkout::empty(home.path(), &Binaries::of_this_build().unwrap().relupctl).unwrap();
    checkout.shell("echo y | mix new . --umbrella; cd apps; mix new web --sup").await.unwrap();
    says(&checkout, 1, "init", &["the umbrella defines no release", "web: :permanent"]).await;
    let releases =
        "releases: [a: [applications: [sasl: :load]], B: [applications: [web: :permanent]]], apps_path:";
    checkout.edit("mix.exs", "apps_path:", releases).unwrap();
    says(&checkout, 1, "init", &["choose one with --release: a, B"]).await;
    says(&checkout, 0, "init --release a", &["remove `sasl` from the release's `applications`"]).await;
    checkout.shell("rm relupd.app.toml").await.unwrap();
    assert!(!checkout.expect(0, "init --release B").await.unwrap().contains("lacks"));
    assert_says(&checkout.shell("cat relupd.app.toml").await.unwrap(), &["name = \"b\"\nrelease = \"B\""]);

    checkout.shell("rm mix.exs relupd.app.toml").await.unwrap();
    checkout.write("rebar.config", "{relx, [{release, {web, git}, [web]}, {mode, dev}]}.").unwrap();
    says(&checkout, 0, "init", &["- sasl, without which", "- a self-contained release"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_web_app_keeps_its_url_and_its_proxy_stops_with_the_cluster() {
    let (home, relupctl) = (tempfile::tempdir().unwrap(), Binaries::of_this_build().unwrap().relupctl);
    let checkout = Checkout::of_hello(home.path(), &relupctl).await.unwrap();
    let _stopper = Stopper(&checkout);
    let response = r#""HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok""#;
    checkout.edit("lib/server.ex", "[Hello.Greeting.text(visit), ?\\n]", response).unwrap();
    checkout.edit("lib/server.ex", "packet: :line", "packet: :raw").unwrap();
    let ports = [(); 2].map(|()| free_port(&[Ipv4Addr::LOCALHOST]).unwrap());
    let rest = "environment.PORT = '{{app.port}}'\nhealth.check = [{ tcp = '127.0.0.1:{{app.port}}' }]";
    let proxy = format!("proxy = {{ domains = ['hello.example.com'], ports = {ports:?} }}");
    checkout.write(SPEC, &format!("name = 'hello'\n{proxy}\n{rest}\nupgrade.restart = 'overlap'\n")).unwrap();
    checkout.commit("Serve HTTP").await.unwrap();

    let deployed = checkout.expect(0, "deploy --local --yes").await.unwrap();
    let url = deployed.lines().find_map(|line| line.strip_prefix("hello is running at ")).unwrap();
    let port: u16 = url.strip_prefix("http://localhost:").unwrap().parse().unwrap();
    assert!(!ports.contains(&port), "{deployed}");
    let request = format!("curl -fsS --max-time 60 {url}");
    assert_eq!(checkout.shell(&request).await.unwrap(), "ok");

    // The next daemon must give the proxy the same address.
    checkout.expect(0, "local stop").await.unwrap();
    assert!(Visitor::connect((Ipv4Addr::LOCALHOST, port).into()).await.is_err(), "the proxy still listens");
    says(&checkout, 0, "deploy --local --yes", &[url]).await;
    let is_served = async || anyhow::Ok(checkout.shell(&request).await.ok());
    assert_eq!(wait::until("the app is served", Duration::from_secs(60), is_served).await.unwrap(), "ok");
}
