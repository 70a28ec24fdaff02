//! Which cluster and identity a command uses. `upgrade key` shows that without a daemon: it prints the identity's key.

use crate::daemon::{relupctl, text};
use assert_cmd::Command;
use data_encoding::BASE64URL_NOPAD;
use rcgen::{KeyPair, PKCS_ED25519};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use tempfile::TempDir;

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

/// A home directory, which is also the working directory, with the contexts `staging` and `production`.
struct Laptop {
    home: TempDir,
}

impl Laptop {
    fn new() -> Self {
        let laptop = Self { home: TempDir::new().unwrap() };
        laptop.write(
            ".config/relupctl/contexts.toml",
            "contexts.staging.identity = 'staging'\ncontexts.production.identity = 'production'",
        );
        laptop.add_identity(".config/relupctl/staging", "staging");
        laptop.add_identity(".config/relupctl/production", "production");
        laptop.add_identity("ada", "production");
        laptop
    }

    fn write(&self, path: &str, content: &str) {
        let path = self.home.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.home.path().join(path)).unwrap()
    }

    fn add_identity(&self, directory: &str, cluster: &str) {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let profile = format!("name = 'ada'\nserver_name = '{cluster}'\naddresses = ['127.0.0.1:1']");
        self.write(&format!("{directory}/key.pem"), &key.serialize_pem());
        self.write(&format!("{directory}/public.pem"), &key.public_key_pem());
        self.write(&format!("{directory}/certificate.pem"), CERTIFICATE);
        self.write(&format!("{directory}/ca.pem"), CERTIFICATE);
        self.write(&format!("{directory}/operator.toml"), &profile);
    }

    /// The identity `ada` as one line, without any address.
    fn line(&self) -> String {
        let issued =
            r#"{"certificate":"","authority":"","profile":{"name":"ada","server_name":"ci","addresses":[]}}"#;
        let json = format!(r#"{{"key":{:?},"issued":{issued}}}"#, self.read("ada/key.pem"));
        format!("relupd-identity-{}", BASE64URL_NOPAD.encode(json.as_bytes()))
    }

    fn command(&self, variables: &[(&str, &str)], arguments: &str) -> Command {
        let mut command = relupctl();
        command
            .current_dir(self.home.path())
            .env("HOME", self.home.path())
            .env("RELUPCTL_SOCKET", "none.sock");
        command.envs(variables.iter().copied()).args(arguments.split_whitespace());
        command
    }

    fn uses(&self, variables: &[(&str, &str)], flags: &str, directory: &str) {
        let assert = self.command(variables, flags).args(["upgrade", "key"]).assert().success();
        let expected = self.read(&format!("{directory}/public.pem"));
        assert_eq!(text(&assert.get_output().stdout).trim(), expected.trim(), "{flags}");
    }

    fn refuses(&self, variables: &[(&str, &str)], arguments: &str, expected: &str) {
        let error = text(&self.command(variables, arguments).assert().code(1).get_output().stderr);
        assert!(error.contains(expected), "{arguments}: {error}");
    }
}

#[test]
fn a_context_beats_an_identity_that_was_left_in_the_shell() {
    let laptop = Laptop::new();
    let line = laptop.line();
    for variable in [("RELUPCTL_IDENTITY", "ada"), ("RELUPCTL_IDENTITY_DATA", line.as_str())] {
        laptop.uses(&[variable], "", "ada");
        laptop.uses(&[variable], "--context staging", ".config/relupctl/staging");
        for command in ["status", "completion bash"] {
            laptop.refuses(&[variable], &format!("--context stagign {command}"), "not found");
        }
    }
}

#[test]
fn two_choices_must_name_the_same_cluster() {
    let laptop = Laptop::new();
    laptop.uses(&[], "--context production --identity ada", "ada");
    laptop.refuses(&[], "--context staging --identity ada status", "another cluster");
    laptop.refuses(
        &[("RELUPCTL_CONTEXT", "staging"), ("RELUPCTL_IDENTITY", "ada")],
        "status",
        "another cluster",
    );
    laptop.uses(&[], "--socket a --identity ada", "ada");
    laptop.refuses(&[], "--local --context staging status", "--local cannot be used with --context");
}

#[test]
fn an_environment_takes_an_identity_only_for_its_own_cluster() {
    let (laptop, ada) = (Laptop::new(), [("RELUPCTL_IDENTITY", "ada")]);
    laptop.write("relupd.app.toml", "name = 'shop'\n[env.staging]\n[env.production]\n[env.test]");
    laptop.uses(&ada, "--env staging", ".config/relupctl/staging");
    laptop.refuses(&[], "--env staging --identity ada status", "another cluster");
    laptop.refuses(&ada, "--env test status", "the context of another environment");
    laptop.refuses(&[], "--env test status", "`relupctl --env test setup HOST...`");
    laptop.uses(&[("RELUPCTL_IDENTITY_DATA", laptop.line().as_str())], "--env test", "ada");

    laptop.write("relupd.app.toml", "name = 'shop'\n[env.staging]\ncontxt = 'production'");
    laptop.refuses(&[], "--env staging app freeze shop --reason x", "env.staging.contxt: unknown key");
}

#[test]
fn a_context_does_not_depend_on_the_working_directory() {
    let laptop = Laptop::new();
    laptop.add_identity("staging", "production");
    laptop.write("relupctl/contexts.toml", "contexts.staging.identity = '~/ada'");
    for directory in ["", "."] {
        laptop.uses(&[("XDG_CONFIG_HOME", directory)], "--context staging", ".config/relupctl/staging");
    }
}

#[test]
fn no_error_shows_a_private_key() {
    let laptop = Laptop::new();
    let (line, pem) = (laptop.line(), laptop.read("ada/key.pem"));
    for (key, secret) in [(&line, &line[90..120]), (&pem, &pem[55..85])] {
        let mut commands = Vec::new();
        for name in ["IDENTITY", "CONTEXT", "SOCKET", "SSH", "UPGRADE_KEY"] {
            let name = format!("RELUPCTL_{name}");
            commands.push(laptop.command(&[(name.as_str(), key.as_str())], "upgrade key"));
        }
        for start in ["", "status --identity", "status --ssh", "status --timeout", "-o json deploy --spec"] {
            let mut command = laptop.command(&[], start);
            command.arg(key);
            commands.push(command);
        }
        laptop.write("pasted.toml", &format!("name = {}", key.replace('\n', " ")));
        commands.push(laptop.command(&[], "deploy --spec pasted.toml"));
        for mut command in commands {
            let error = text(&command.assert().failure().get_output().stderr);
            assert!(error.contains("private key") && !error.contains(secret), "{error}");
        }
    }
}

#[test]
fn ssh_shares_the_users_own_connection_only_if_that_persists() {
    let laptop = Laptop::new();
    let (certificate, key) = {
        let made = rcgen::generate_simple_self_signed(["production".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    };
    laptop.write("ada/key.pem", &key);
    laptop.write("ada/certificate.pem", &certificate);
    laptop.write("ada/ca.pem", &certificate);
    laptop.write("bin/ssh", "#!/bin/sh\nif [ \"$1\" = -G ]; then echo controlmaster auto; echo controlpath own; echo \"controlpersist $PERSIST\"; else echo \"$*\" >arguments; fi\n");
    let bin = laptop.home.path().join("bin");
    fs::set_permissions(bin.join("ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    for (persist, is_kept_from_it) in [("no", true), ("600", false)] {
        let variables = [("PATH", bin.to_str().unwrap()), ("PERSIST", persist)];
        laptop.refuses(&variables, "--identity ada --ssh web status", "cannot connect");
        assert_eq!(
            laptop.read("arguments").contains("-oControlPath=/tmp/relupctl-"),
            is_kept_from_it,
            "{persist}"
        );
    }
}

#[test]
fn the_ci_examples_build_on_the_oldest_supported_system() {
    for example in [
        include_str!("../../../deploy/examples/github-actions.yml"),
        include_str!("../../../deploy/examples/gitlab-ci.yml"),
    ] {
        let image = example
            .lines()
            .map(str::trim)
            .find(|line| line.starts_with("image:") || line.starts_with("container:"));
        assert!(image.unwrap().contains("-debian-bookworm-"), "{image:?}");
    }
}

#[test]
fn a_spec_names_its_context_for_commands_without_an_environment() {
    let laptop = Laptop::new();
    laptop.write("relupd.app.toml", "name = 'shop'\ncontext = 'production'\n[env.staging]");
    laptop.uses(&[], "", ".config/relupctl/production");
    laptop.uses(&[], "--env staging", ".config/relupctl/staging");
    laptop.refuses(&[], "--env staging restart", "using environment staging, in context staging");

    laptop.write("relupd.app.toml", "name = 'shop'\ncontext = 'production'");
    laptop.refuses(&[], "restart", "using context production");
    laptop.refuses(&[], "--context staging restart", "the spec uses context production");
    laptop.write("relupd.app.toml", "name = 'shop'\ncontext = 'only-on-laptops'");
    laptop.uses(&[("RELUPCTL_IDENTITY", "ada")], "", "ada");
}

#[test]
fn the_default_context_is_shown_selected_and_completed() {
    let laptop = Laptop::new();
    let output = |arguments| {
        let mut command = laptop.command(&[], arguments);
        text(&command.env_remove("RELUPCTL_SOCKET").assert().success().get_output().stdout)
    };
    assert!(output("context").contains("there is no default"));
    laptop.refuses(&[], "context stagign", "not found");
    assert!(output("context staging").contains("use context staging, because it is the default"));
    assert!(laptop.read(".config/relupctl/contexts.toml").contains("default = \"staging\""));
    assert_eq!(output("complete -- status --context"), "production\nstaging\n");
}

#[test]
fn no_error_quotes_a_secret_that_was_typed_as_an_argument() {
    let laptop = Laptop::new();
    laptop.write("relupd.app.toml", "name = 'shop'");
    for arguments in [
        "secrets set DB=hunter2",
        "secrets set DB hunter2",
        "secrets set shop DB=hunter2",
        "secrets set shop DB hunter2",
        "secrets set shop DB = hunter2",
        "secrets set shop hunter2!",
        "secrets set DB --hunter2",
        "secrets DB=hunter2",
        "app secret import DB=hunter2",
        "secrets remove DB=hunter2",
        "notify set ops https://example.com/hunter2",
        "notify set ops --chat=https://example.com/hunter2",
        "notify set ops --event https://example.com/hunter2",
        "cluster hunter2hunter2hunter2hunter2hunter2hunter2",
    ] {
        let error = text(&laptop.command(&[], arguments).assert().failure().get_output().stderr);
        assert!(error.contains("secret") && !error.contains("hunter2"), "{arguments}: {error}");
    }
}

#[test]
fn the_help_without_arguments_fits_one_screen_and_the_app_is_optional() {
    let laptop = Laptop::new();
    let error = |arguments| text(&laptop.command(&[], arguments).assert().code(2).get_output().stderr);
    let help = error("");
    assert!(help.contains("relupctl deploy") && help.contains("  rollback  "), "{help}");
    assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80), "{help}");
    assert_eq!(text(&laptop.command(&[], "-h").assert().success().get_output().stdout), help);
    let missing = error("secrets import");
    assert!(missing.contains("<FILE>") && !missing.contains("<APP>"), "{missing}");
}

#[test]
fn context_does_not_hide_a_broken_spec_or_a_missing_default() {
    let laptop = Laptop::new();
    let contexts = laptop.read(".config/relupctl/contexts.toml");
    let run = || laptop.command(&[], "context").env_remove("RELUPCTL_SOCKET").output().unwrap();
    laptop.write(".config/relupctl/contexts.toml", &format!("default = 'gone'\n{contexts}"));
    assert!(text(&run().stdout).contains("no context, because the default does not exist"), "{:?}", run());

    laptop.write(".config/relupctl/contexts.toml", &format!("default = 'staging'\n{contexts}"));
    laptop.write("relupd.app.toml", "context = 'production'\nkeep = five");
    let output = run();
    assert!(text(&output.stdout).contains("use context staging"), "{output:?}");
    assert!(text(&output.stderr).contains("relupd.app.toml, so its context is ignored"), "{output:?}");
}

#[test]
fn a_damaged_invitation_or_signing_key_is_explained_without_quoting_it() {
    let laptop = Laptop::new();
    let cases = [
        ("```\nidentity = 'hidden'\n```", "operator accept given", "from line 1"),
        ("identity\u{a0}= 'hidden'", "operator accept given", "a no-break space"),
        ("ssh-ed25519 hidden", "upgrade key --key given", "cannot load the signing key from given"),
    ];
    for (content, arguments, expected) in cases {
        laptop.write("given", content);
        let error = text(&laptop.command(&[], arguments).assert().code(1).get_output().stderr);
        assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
    }
}
