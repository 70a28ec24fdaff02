//! `APP.env` on a host, and the `.env` files that relupctl imports.
//!
//! Both parsers are private, and relupctl has no library, so their sources are compiled again here.

#[expect(dead_code, reason = "only the values are used")]
#[path = "../../../../ctl/src/files/dotenv.rs"]
mod dotenv;
#[expect(dead_code, reason = "only the parser is used")]
#[path = "../../../../node/host/src/settings/env_file.rs"]
mod env_file;

/// What `env_file` imports from its own crate.
mod start {
    pub(super) type Environment = std::collections::BTreeMap<String, String>;
}

use env_file::EnvFile;
use start::Environment;
// Only a parser uses this, and the test for unused dependencies does not look there.
use relupd_core as _;

pub(crate) fn check(input: &[u8]) {
    let file = EnvFile::parse(input);
    let lines = 1..=input.split(|&byte| byte == b'\n').count();
    assert!(file.problems.iter().all(|(line, _)| lines.contains(line)));
    assert!(file.entries.values().all(|entry| !entry.value.contains('\0')));
    let variables = file.variables();
    let again = EnvFile::parse(written(&variables).as_bytes());
    assert_eq!((again.variables(), again.problems), (variables, Vec::new()));

    let Ok(text) = relupd_release::saved::text(input) else { return };
    let Ok(variables) = imported(&text) else { return };
    // Here a carriage return ends a line, even in quotes.
    let text = written(&variables).replace('\r', "\\r");
    assert_eq!(imported(&text).expect("quoted values can be read"), variables);
}

fn imported(text: &str) -> anyhow::Result<Environment> {
    Ok(dotenv::parse(text)?.into_iter().map(|(name, variable)| (name, variable.value)).collect())
}

fn written(variables: &Environment) -> String {
    let line = |(name, value): (&String, &String)| {
        assert!(!name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_'));
        format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""))
    };
    variables.iter().map(line).collect()
}
