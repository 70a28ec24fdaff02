//! Passes the variables that `[build] secrets` names to a build on another machine. They travel on ssh's input and stay in
//! the build's environment, so they are in no argument list and on no disk there.

use crate::error::Context as _;
use crate::project::tool::quoted;
use relupd_core::message;
use std::fmt::Write as _;

/// Holds URLs with a user and a password, as git's own credentials file does.
const GIT_CREDENTIALS: &str = "GIT_CREDENTIALS";

/// One line that `printf %b` turns into a script that exports the variables.
pub(super) fn line(names: &[String], read: impl Fn(&str) -> Option<String>) -> anyhow::Result<String> {
    let mut variables = Vec::new();
    for name in names {
        let value = read(name).filter(|value| !value.is_empty()).with_context(|| {
            message!(
                "the build needs the variable {name}, which is not set on this machine";
                hint: "export it, or remove it from `secrets` in [build]"
            )
        })?;
        match name.as_str() {
            GIT_CREDENTIALS => variables.extend(for_git(&value)?),
            _ => variables.push((name.clone(), value)),
        }
    }
    let exports = variables.iter().map(|(name, value)| format!("export {name}={}\n", quoted(value)));
    let mut line = String::new();
    for byte in exports.flat_map(String::into_bytes) {
        write!(line, "\\0{byte:03o}")?;
    }
    Ok(line + "\n")
}

/// Makes git use each credential for its host, also where a dependency has an ssh URL.
fn for_git(credentials: &str) -> anyhow::Result<Vec<(String, String)>> {
    // An empty helper disables those of the host, which might store the password.
    let (mut variables, mut settings) = (Vec::new(), vec![("credential.helper".to_owned(), String::new())]);
    for (index, url) in credentials.split_whitespace().enumerate() {
        let (scheme, user, password, host) = parts(url).with_context(|| {
            message!(
                "cannot read {GIT_CREDENTIALS}";
                hint: "set it to URLs such as https://USER:TOKEN@HOST, separated by spaces"
            )
        })?;
        let (site, answer) = (format!("{scheme}://{host}"), format!("RELUPD_GIT_ANSWER_{index}"));
        let name = host.split(':').next().unwrap_or(host);
        settings.extend([
            (format!("credential.{site}.helper"), format!("!f() {{ printf %s \"${answer}\"; }}; f")),
            (format!("url.{site}/.insteadOf"), format!("git@{name}:")),
            (format!("url.{site}/.insteadOf"), format!("ssh://git@{name}/")),
        ]);
        variables.push((answer, format!("username={user}\npassword={password}\n")));
    }
    variables.push(("GIT_CONFIG_COUNT".to_owned(), settings.len().to_string()));
    for (index, (key, value)) in settings.into_iter().enumerate() {
        variables
            .extend([(format!("GIT_CONFIG_KEY_{index}"), key), (format!("GIT_CONFIG_VALUE_{index}"), value)]);
    }
    Ok(variables)
}

fn parts(url: &str) -> Option<(&str, &str, &str, &str)> {
    let (scheme, rest) = url.split_once("://").filter(|(scheme, _)| ["https", "http"].contains(scheme))?;
    let (login, host) = rest.trim_end_matches('/').rsplit_once('@')?;
    let (user, password) = login.split_once(':')?;
    (!host.is_empty() && !host.contains('/')).then_some((scheme, user, password, host))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_with(name: &str, value: &str, script: &str) -> String {
        let line = line(&[name.to_owned()], |_| Some(value.to_owned())).unwrap();
        assert_eq!(line.lines().count(), 1);
        let script = format!("eval \"$(printf %b \"$0\")\"; {script}");
        let ran = std::process::Command::new("sh").args(["-ec", &script, &line]).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        String::from_utf8(ran.stdout).unwrap()
    }

    #[test]
    fn a_value_arrives_unchanged() {
        let value = "it's $(false) \\n \"zoë\"\n\n";
        assert_eq!(run_with("KEY", value, "printf %s \"$KEY\""), value);
    }

    #[test]
    fn git_gets_each_credential_for_its_own_host() {
        let script = "printf 'url=https://b.example/x\\n' | git credential fill | tail -n 2
                      git ls-remote --get-url git@a.example:team/x.git";
        assert_eq!(
            run_with(GIT_CREDENTIALS, "https://ada:one@a.example https://bot:t@w:o@b.example/", script),
            "username=bot\npassword=t@w:o\nhttps://a.example/team/x.git\n"
        );
    }

    #[test]
    fn an_error_names_the_variable_but_not_its_value() {
        let error = |value: Option<&str>| {
            let failed = line(&[GIT_CREDENTIALS.to_owned()], |_| value.map(str::to_owned));
            crate::error::describe(&failed.unwrap_err()).line()
        };
        assert!(error(None).contains("GIT_CREDENTIALS, which is not set"));
        assert!(
            error(Some("hunter2")).contains("cannot read") && !error(Some("hunter2")).contains("hunter2")
        );
    }
}
