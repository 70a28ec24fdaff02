//! Projects that expect something that relupd changes, or that use another build tool.

use crate::deploys::says;
use chaos_tests::artifacts::Binaries;
use chaos_tests::checkout::{Checkout, GREETING, SPEC, Stopper};
use chaos_tests::cluster::free_port;
use std::net::Ipv4Addr;
use tempfile::TempDir;

const DEPLOY: &str = "deploy --local --yes";

/// Ends a spec.
const QUICK: &str = "\n[env.local]\nupgrade.bake = '0s'\nhealth.interval = '100ms'\n";

async fn hello() -> (TempDir, Checkout) {
    let (home, relupctl) = (tempfile::tempdir().unwrap(), Binaries::of_this_build().unwrap().relupctl);
    let checkout = Checkout::of_hello(home.path(), &relupctl).await.unwrap();
    (home, checkout)
}

/// Runs this code before the app starts its children.
fn at_start(checkout: &Checkout, code: &str) {
    let start = "def start(_type, _args) do";
    checkout.edit("lib/application.ex", start, &format!("{start}\n{code}")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_check_or_the_proxy_a_new_instance_must_listen_where_the_old_one_did() {
    let (_home, checkout) = hello().await;
    let _stopper = Stopper(&checkout);
    let [first, second, metrics] = [(); 3].map(|()| free_port(&[Ipv4Addr::LOCALHOST]).unwrap());
    checkout
        .write(SPEC, &format!("name = 'hello'\nenvironment.PORT = '{first}'{QUICK}health.start_grace = '5s'"))
        .unwrap();
    checkout.expect(0, DEPLOY).await.unwrap();

    checkout.edit("lib/server.ex", "127.0.0.1", "127.0.0.2").unwrap();
    says(&checkout, 3, DEPLOY, &[&format!("does not listen on 127.0.0.1:{first}"), "[[health.check]]"]).await;
    std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, first)).unwrap();

    // A port may move in the spec, and a rollback may close one.
    checkout.edit("lib/server.ex", "127.0.0.2", "127.0.0.1").unwrap();
    checkout.edit(SPEC, &first.to_string(), &second.to_string()).unwrap();
    at_start(&checkout, &format!("{{:ok, _}} = :gen_tcp.listen({metrics}, ip: :loopback)"));
    checkout.expect(0, DEPLOY).await.unwrap();
    checkout.expect(0, "rollback --local --yes").await.unwrap();

    // So may a restart.
    let listen =
        format!("app rpc --local spawn(fn->{{:gen_tcp.listen({metrics},[]),Process.sleep(:infinity)}}end)");
    checkout.expect(0, &listen).await.unwrap();
    checkout.expect(0, "restart --local --yes").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn relative_paths_follow_the_running_release_and_data_stays() {
    let (_home, checkout) = hello().await;
    let _stopper = Stopper(&checkout);
    let ports = [(); 2].map(|()| free_port(&[Ipv4Addr::LOCALHOST]).unwrap());
    let rest = "environment.PORT = '{{app.port}}'\nhealth.check = [{ tcp = '127.0.0.1:{{app.port}}' }]";
    let rest = format!(
        "{rest}\ntask = [{{ name = 'read', run = ['bin/hello', 'eval', 'File.read!(\"doc/help\")'] }}]"
    );
    checkout
        .shell("mkdir config; echo 'import Config; File.read!(\"doc/help\")' >config/runtime.exs")
        .await
        .unwrap();
    let spec = format!(
        "name = 'hello'\nproxy.ports = {ports:?}\n{rest}\nupgrade = {{ restart = 'overlap', stateful = 'hot' }}{QUICK}"
    );
    checkout.write(SPEC, &spec).unwrap();
    at_start(&checkout, r#""c" <> _ = File.read!("conf/site"); File.write!("conf/boots", "x", [:append])"#);
    let ship = async |site: &str, help: &str| {
        let files = format!("printf {site} >conf/site; printf {help} >doc/help");
        checkout
            .shell(&format!("mkdir -p rel/overlays; cd rel/overlays; mkdir -p conf doc; {files}"))
            .await
            .unwrap();
    };
    let has = async |expected: &str| {
        let read =
            r#"app rpc --local Enum.map_join(["conf/site","doc/help","conf/boots"],"-",&File.read!/1)"#;
        says(&checkout, 0, read, &[&format!("\"{expected}\"")]).await;
    };
    ship("c1", "d1").await;
    checkout.expect(0, DEPLOY).await.unwrap();
    has("c1-d1-x").await;

    // Of the files outside the applications, only documents can change without a restart.
    ship("c1", "d2").await;
    checkout.edit(GREETING, "Hello,", "Welcome,").unwrap();
    says(&checkout, 0, DEPLOY, &["Hot upgrade"]).await;
    has("c1-d2-x").await;
    checkout.expect(0, "rollback --local --watch").await.unwrap();
    has("c1-d1-x").await;

    ship("c2", "d2").await;
    says(&checkout, 0, DEPLOY, &["overlap"]).await;
    has("c2-d2-xx").await;

    // The old instance continues without another boot.
    ship("broken", "d3").await;
    says(&checkout, 3, DEPLOY, &["exited during boot"]).await;
    has("c2-d2-xx").await;

    checkout.expect(0, r#"app rpc --local File.write!("conf/site","own")"#).await.unwrap();
    ship("c3", "d2").await;
    says(&checkout, 0, "deploy --local --dry-run", &["will not get the new", "conf/site"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_boot_that_needs_distribution_says_that_relupd_turned_it_off() {
    let (_home, checkout) = hello().await;
    let _stopper = Stopper(&checkout);
    at_start(&checkout, r#"{:ok, _} = Node.start(:"hello@127.0.0.1")"#);
    checkout.write(SPEC, &format!("name = 'hello'{QUICK}")).unwrap();
    says(&checkout, 3, DEPLOY, &["hint: relupd has turned Erlang distribution off", "[env.local]"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn init_goes_on_without_what_a_mix_project_cannot_evaluate() {
    let (_home, checkout) = hello().await;
    checkout.edit("mix.exs", "[:logger, :sasl]", "Application.fetch_env!(:hello, :uses)").unwrap();
    checkout
        .shell("mkdir config; echo 'import Config; config :hello, uses: [:mnesia]' >config/config.exs")
        .await
        .unwrap();
    let evaluated = checkout.expect(0, "init").await.unwrap();
    assert!(
        evaluated.contains("files of mnesia") && !evaluated.contains("could not evaluate"),
        "{evaluated}"
    );
    checkout.shell("rm relupd.app.toml").await.unwrap();

    checkout.edit("config/config.exs", "[:mnesia]", "System.fetch_env!(\"USES\")").unwrap();
    says(&checkout, 0, "init", &["init could not evaluate config/config.exs", "USES"]).await;

    checkout.shell("rm relupd.app.toml; echo 'Mix.raise(\"needs OTP 99\")' >mix.exs").await.unwrap();
    let refusal = checkout.expect(1, "init").await.unwrap();
    assert!(refusal.contains("needs OTP 99") && !refusal.contains("(mix "), "{refusal}");
}

/// Debian has no Gleam, so this writes what `gleam export erlang-shipment` does, from an Erlang module.
const GLEAM: &str = r#"#!/bin/sh -e
[ "$*" = 'export erlang-shipment' ]
own=build/erlang-shipment/hello
mkdir -p $own/ebin $own/priv
erlc -o $own/ebin src/hello.erl
printf one >$own/priv/word
echo '{application, hello, [{vsn, "1.2.0"}, {applications, []}, {description, ""}, {modules, [hello]}, {registered, []}]}.' \
    >$own/ebin/hello.app
"#;

const MAIN: &str = r#"-module(hello).
-export([main/0]).
main() ->
    persistent_term:put(word, {first, file:read_file(code:priv_dir(hello) ++ "/word")}),
    timer:sleep(infinity).
"#;

#[tokio::test(flavor = "multi_thread")]
async fn the_main_function_of_a_gleam_program_runs_in_a_release() {
    let home = tempfile::tempdir().unwrap();
    let checkout = Checkout::empty(home.path(), &Binaries::of_this_build().unwrap().relupctl).unwrap();
    let _stopper = Stopper(&checkout);
    checkout.write("gleam", GLEAM).unwrap();
    checkout
        .shell("mkdir src ~/bin; install gleam ~/bin; echo 'pub fn main() {}' >src/hello.gleam")
        .await
        .unwrap();
    checkout.write("gleam.toml", "name = \"hello\"\nversion = \"1.2.0\"\n").unwrap();
    checkout.write("src/hello.erl", MAIN).unwrap();
    says(&checkout, 0, "init", &["built with gleam"]).await;
    checkout.shell(&format!("echo \"{QUICK}\" >>{SPEC}")).await.unwrap();

    let word = "app rpc --local persistent_term:get(word).";
    says(&checkout, 0, DEPLOY, &["hello 1.2.0"]).await;
    says(&checkout, 0, word, &["first", "one"]).await;
    checkout.edit("src/hello.erl", "first", "second").unwrap();
    says(&checkout, 0, DEPLOY, &["by restart"]).await;
    says(&checkout, 0, word, &["second"]).await;
}
