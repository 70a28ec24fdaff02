//! Runs both scripts as a build host would, in a directory of their own. The end-to-end tests add ssh.

use super::*;
use std::process::Command;

struct Machines(tempfile::TempDir);

impl Machines {
    /// A checkout, and a host whose own git would convert line endings.
    fn new() -> Self {
        let machines = Self(tempfile::tempdir().unwrap());
        machines.shell(
            ".",
            "mkdir laptop host; git init -q laptop; git config --global core.autocrlf true
             git config --global user.name Developer; git config --global user.email developer@example.com
             git config --global protocol.file.allow always",
        );
        machines
    }

    fn command(&self, directory: &str, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.0.path().join(directory)).env("HOME", self.0.path());
        command.env_remove("XDG_CONFIG_HOME").env_remove("GIT_CONFIG_GLOBAL");
        command
    }

    fn shell(&self, directory: &str, script: &str) -> String {
        let ran = self.command(directory, script).output().unwrap();
        assert!(ran.status.success(), "{script}: {}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8_lossy(&ran.stdout).into_owned()
    }

    /// Builds the checkout on the host. Returns the number of bytes that were sent.
    fn build(&self, checkout: &str) -> u64 {
        self.build_with(checkout, "_build/*.tgz", "mkdir -p _build; touch _build/$$.tgz")[0]
    }

    /// Returns the numbers of bytes that were sent and received.
    fn build_with(&self, checkout: &str, pattern: &str, script: &str) -> [u64; 2] {
        let has = self.shell("host", &with_arguments(HAS, &["cache/shop", "sha1"]));
        let snapshot = Snapshot::take(&self.0.path().join(checkout), "sha1").unwrap();
        let received = Received::scan(self.0.path());
        let run = with_arguments(BUILD, &["cache/shop", "", pattern, ""]);
        let files = [("run.sh", &*run), ("build.sh", script), ("known", &received.digests())];
        let input = bundle(&snapshot, &has, &files, "\n").unwrap();
        let sent = input.metadata().unwrap().len();
        let output = tempfile::tempfile().unwrap();
        let ran = self
            .command("host", RUN_ARCHIVE)
            .stdin(input)
            .stdout(output.try_clone().unwrap())
            .output()
            .unwrap();
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        assert!(received.update(&output).unwrap().exists());
        [sent, output.metadata().unwrap().len()]
    }

    /// How the host's copy differs from the checkout.
    fn differences(&self, checkout: &str) -> String {
        self.shell(
            ".",
            &format!("diff -rq --no-dereference -x .git -x _build {checkout} host/cache/shop || true"),
        )
    }
}

#[test]
fn the_host_gets_the_bytes_on_disk_whatever_git_would_store() {
    let machines = Machines::new();
    machines
        .shell(".", "git init -q library; cd library; echo committed >code; git add .; git commit -qm Begin");
    machines.shell(
        "laptop",
        r#"git config filter.large.clean 'echo pointer'; git config filter.large.required true
           printf '%s\n' '*.bin filter=large' '*.bat eol=crlf' '*.txt text' '*.c ident' '*.ini working-tree-encoding=UTF-16LE' >.gitattributes
           head -c 200000 /dev/urandom >model.bin; printf 'a\nb\n' >run.bat; printf 'a\r\nb\r\n' >notes.txt
           echo '$Id$' >nif.c; printf 'a\0' >old.ini; echo one >assumed; ln -s notes.txt link; mkdir moved; touch moved/file
           printf '#!/bin/sh\n' >tool; chmod +x tool; touch "$(printf 'odd "\\\n\351')"
           git submodule -q add ../library vendor; git add .; git commit -qm Begin
           git update-index --assume-unchanged assumed; echo two >assumed; echo edited >vendor/code
           git init -q nested; echo new >nested/file; mv moved elsewhere; ln -s elsewhere moved"#,
    );
    assert!(machines.build("laptop") > 200_000);
    assert_eq!(machines.differences("laptop"), "");
    machines.shell("host/cache/shop", "./tool; echo changed by a build >notes.txt; touch leftover");

    machines.shell(
        "laptop",
        "git config filter.large.clean cat; rm run.bat nested/file; echo nested >.gitignore; rm -r nested",
    );
    assert!(machines.build("laptop") < 50_000, "only changes are sent");
    assert_eq!(machines.differences("laptop"), "");
}

#[test]
fn untracked_secrets_stay_on_the_laptop_and_the_copy_is_private() {
    let machines = Machines::new();
    machines.shell(
        "laptop",
        "mkdir config; touch .env.example config/app.exs; echo key >.gitignore; git add .; git commit -qm Begin
         echo hunter2 | tee .env.production config/.envrc key",
    );
    // This is what relupctl 0.3.0 left.
    machines.shell(
        "host",
        "git init -q cache/shop; cd cache/shop; echo hunter2 >.env.production; git add .; git reset -q",
    );
    machines.build("laptop");
    let expected = "Only in laptop: .env.production\nOnly in laptop/config: .envrc\nOnly in laptop: key\n";
    assert_eq!(machines.differences("laptop"), expected);
    for repository in ["laptop", "host/cache/shop"] {
        assert!(
            !machines
                .shell(repository, "git cat-file --batch-all-objects --batch | tr -d '\\0'")
                .contains("hunter2")
        );
    }
    assert_eq!(machines.shell("host", "stat -c %a cache cache/shop"), "700\n700\n");
}

#[test]
fn the_build_sees_the_history_and_tags_of_the_checkout() {
    let machines = Machines::new();
    machines.shell(
        "laptop",
        "for n in 1 2 3; do echo $n >file; git add .; git commit -qm $n; git tag -a -m $n v$n; done
         git config uploadpack.allowFilter true; url=file://$PWD; cd ..
         git clone -q --depth 1 --branch v2 $url shallow; git clone -q --filter=blob:none $url partial",
    );
    let history = "git describe; git rev-list --count HEAD; git tag";
    for (checkout, change) in [
        ("partial", "true"),
        ("shallow", "true"),
        ("shallow", "git fetch -q --unshallow"),
        ("laptop", "git tag -d v3; git commit -q --allow-empty -m 4"),
    ] {
        machines.shell(checkout, change);
        machines.build(checkout);
        assert_eq!(machines.shell("host/cache/shop", history), machines.shell(checkout, history), "{change}");
        assert_eq!(machines.differences(checkout), "");
    }
}

#[test]
fn only_new_content_comes_back_and_the_copy_is_exact() {
    const COPY: &str = "_build/relupd/received/_build/out";
    const LIST: &str = "find . -printf '%y %m %p %l\\n' -type f -exec cksum {} + | sort";
    let machines = Machines::new();
    machines.shell("laptop", "touch file; git add .; git commit -qm Begin");
    let build = |change: &str| {
        let script =
            format!("mkdir -p _build/out/releases/1; cd _build/out; touch releases/1/a.rel; {change}");
        let [_, received] = machines.build_with("laptop", "_build/out", &script);
        assert_eq!(
            machines.shell(COPY, LIST),
            machines.shell("host/cache/shop/_build/out", LIST),
            "{change}"
        );
        received
    };
    let first =
        r"mkdir lib-1 empty; head -c 200000 /dev/urandom >lib-1/large; echo a | tee 'a b' 'c\d' '*' gone";
    assert!(build(first) > 200_000);
    assert!(
        build(
            "mv lib-1 lib-2; chmod +x lib-2/large; ln lib-2/large twin; ln -s twin link; rm gone; echo b >new"
        ) < 5_000
    );
    machines.shell(COPY, "echo edited >>twin; rm lib-2/large; touch stray");
    assert!(build("true") > 200_000);
}

/// Replaces Hex's tasks. It logs each login, and whether any argument list on the machine has its key.
const HEX: &str = r##"
defmodule Mix.Tasks.Hex.Organization do
  use Mix.Task

  def run(["auth", name, "--key", key]) do
    lists = for path <- Path.wildcard("/proc/[0-9]*/cmdline"), {:ok, list} <- [File.read(path)], do: list
    IO.puts("#{name} #{key} #{System.get_env("HEX_HOME")} #{Enum.any?(lists, &String.contains?(&1, key))}")
    if name == "closed", do: Mix.raise("the key is not valid")
  end
end
"##;

#[test]
fn the_builder_logs_in_to_each_hex_organization_without_showing_the_key() {
    let machines = Machines::new();
    let write = |name, text| std::fs::write(machines.0.path().join("laptop").join(name), text).unwrap();
    write("hex.ex", HEX);
    // Only the repositories of a lock file. With whole entries, the preamble would try to download Hex.
    write("mix.lock", r#"["hexpm:acme", "hexpm:acme", "hexpm:closed", "hexpm"]"#);
    write("mix.exs", r#"[{:e, organization: "other_team"}]"#);
    machines.shell("laptop", "elixirc -o hex/ebin hex.ex");
    let mut build = machines.command("laptop", PREAMBLE);
    build.env("ERL_LIBS", machines.0.path().join("laptop/hex"));
    let ran = build
        .env("HEX_REPOS_KEY", "key-of-acme")
        .env("HEX_OTHER_TEAM_KEY", "key-of-others")
        .output()
        .unwrap();
    assert!(ran.status.success(), "{ran:?}");
    assert_eq!(
        String::from_utf8_lossy(&ran.stdout),
        "acme key-of-acme /dev/shm/hex false\nclosed key-of-acme /dev/shm/hex false\n\
         other_team key-of-others /dev/shm/hex false\n"
    );
    assert!(String::from_utf8_lossy(&ran.stderr).contains("organization closed; HEX_REPOS_KEY must be"));
}
