//! Tells from a file's name that its secrets belong to another environment.

use std::path::Path;

/// The usual names of environments. Those in one list mean the same.
const STAGES: [&[&str]; 4] =
    [&["production", "prod"], &["staging", "stage"], &["development", "dev", "local"], &["test", "testing"]];

/// The environment that the file is named after, if that is not the target.
///
/// `target` is the selected environment, or else the context. `known` has the names of all others.
pub(super) fn other_environment(file: &Path, target: &str, known: &[String]) -> Option<String> {
    let name = words(&file.file_name()?.to_string_lossy());
    // The directories of an absolute path, such as /home/dev, say nothing about an environment.
    let directory = file.parent().filter(|_| file.is_relative()).and_then(Path::file_name);
    let directory = words(&directory.unwrap_or_default().to_string_lossy());
    let is_named = |other: &str| name.contains(&words(other)) || directory == words(other);

    let is_in_target = |word: &&str| words(target).contains(&words(word));
    let own_stage = STAGES.into_iter().find(|stage| stage.iter().any(is_in_target));
    let is_own = |other: &str| other == target || own_stage.is_some_and(|stage| stage.contains(&other));
    // Without a stage of its own, a target such as the context `default` may well be production.
    let usual = if own_stage.is_some() { STAGES.concat() } else { Vec::new() };
    let candidates = known.iter().map(String::as_str).chain(usual).chain([target]);
    // The longest match wins, so that `.env.prod-eu` is not taken for `prod`.
    let named = candidates.filter(|other| is_named(other)).max_by_key(|other| other.len())?;
    // In `.env.production.local`, the last word only says that git ignores the file.
    let is_suffix = named == "local" && name != ".env.local.";
    (!is_own(named) && !is_suffix).then(|| named.to_owned())
}

/// The text with a dot around each of its words.
fn words(text: &str) -> String {
    let words = text.split(['.', '-', '_']).filter(|word| !word.is_empty());
    format!(".{}.", Vec::from_iter(words).join(".").to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_the_environment_in_its_name() {
        let known = ["staging", "prod-eu", "prod-us", "demo"].map(str::to_owned);
        for (file, target, expected) in [
            (".env.production", "staging", Some("production")),
            ("secrets/Staging.env", "prod-eu", Some("staging")),
            ("envs/prod/.env", "staging", Some("prod")),
            (".env.prod-us", "prod-eu", Some("prod-us")),
            (".env.demo", "default", Some("demo")),
            (".env.production", "local", Some("production")),
            (".env.local", "production", Some("local")),
            (".env.prod", "production", None),
            (".env.production", "prod-eu", None),
            (".env.prod.local", "production", None),
            (".env.production", "default", None),
            (".env.dev", "local", None),
            ("/home/dev/.env", "staging", None),
            ("products.env", "staging", None),
            ("-", "staging", None),
        ] {
            assert_eq!(other_environment(Path::new(file), target, &known).as_deref(), expected, "{file}");
        }
    }
}
