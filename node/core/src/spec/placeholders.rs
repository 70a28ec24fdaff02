//! Refuses the values that a new spec must not add: another tool's placeholder, which would reach the app as text, and a
//! password, which every viewer could read. The parser accepts both, because stored specs must keep working.

use super::app::{AppSpec, Probe};
use super::listen::names_port;
use super::reference::Reference;
use super::template::LITERAL;
use crate::format::Format;
use crate::{Message, bail, ensure};

/// The parameters in which URLs of databases carry a password.
const PASSWORD_PARAMETERS: [&str; 3] = ["password=", "passwd=", "pwd="];

/// One text of a spec.
#[derive(PartialEq, Eq)]
struct SpecValue<'s> {
    key: String,
    text: &'s str,
    /// An argument may be code for a shell or the VM, which resolves the references within it.
    is_argument: bool,
    /// The argument before it announces code.
    is_code: bool,
}

impl AppSpec {
    /// Fails if this spec has a placeholder or a password that the `stored` one lacks. The error quotes no value.
    pub fn check_added_values(&self, stored: Option<&Self>, format: Format) -> Result<(), Message> {
        let stored = stored.map(Self::as_written);
        let known = stored.as_ref().map(Self::values).unwrap_or_default();
        let mut problems = Vec::new();
        for value in self.values().iter().filter(|value| !known.contains(value)) {
            ensure!(
                !value.text.starts_with(LITERAL) || format >= Format::OF_0_7,
                "{}: {LITERAL} requires format {}, but the cluster uses format {format}", value.key, Format::OF_0_7;
                hint: "upgrade relupd on every node, then run `relupctl cluster raise-format`; until then, make the \
                       text a secret"
            );
            problems.extend(value.problem());
            if self.listen.is_none() && names_port(value.text) && !value.text.starts_with(LITERAL) {
                bail!(
                    "{} contains {{{{app.port}}}}, which has no value without [proxy] or [listen]", value.key;
                    hint: "add one of those sections, or write the port itself"
                );
            }
        }
        ensure!(
            problems.is_empty(),
            "{}", problems.join("; ");
            hint: "run `relupctl secrets set {} NAME`, and write {{{{secret.NAME}}}} in [environment]; if the text \
                   is meant as it is, start the value with {LITERAL}", self.name
        );
        Ok(())
    }

    fn values(&self) -> Vec<SpecValue<'_>> {
        let mut values = vec![SpecValue::plain("root", &self.root)];
        for (name, text) in &self.environment {
            values.push(SpecValue::plain(&format!("environment.{name}"), text));
        }
        values.extend(arguments("restart.arguments", &self.arguments));
        for check in &self.health.checks {
            match &check.probe {
                Probe::Http { url, headers, .. } => {
                    values.push(SpecValue::plain("health.check", url));
                    values.extend(headers.values().map(|text| SpecValue::plain("health.check", text)));
                }
                Probe::Tcp { address } => values.push(SpecValue::plain("health.check", address)),
                Probe::Exec { command } => values.extend(arguments("health.check", command)),
            }
        }
        for task in &self.programs.tasks {
            values.extend(arguments("task.run", &task.run));
        }
        values.extend(arguments("hooks.before_stop", &self.programs.hooks.before_stop));
        values.extend(arguments("hooks.after_start", &self.programs.hooks.after_start));
        for check in self.upgrade.gates.iter().flat_map(|gates| &gates.prometheus) {
            values.push(SpecValue::plain("upgrade.gates.prometheus", &check.url));
        }
        values
    }
}

fn arguments<'s>(key: &str, words: &'s [String]) -> Vec<SpecValue<'s>> {
    let mut values = Vec::new();
    let mut is_code = false;
    for text in words {
        values.push(SpecValue { key: key.to_owned(), text, is_argument: true, is_code });
        is_code = ["eval", "rpc", "-c", "-ec", "-lc", "-euc", "-e", "-eval"].contains(&text.as_str());
    }
    values
}

impl<'s> SpecValue<'s> {
    fn plain(key: &str, text: &'s str) -> Self {
        Self { key: key.to_owned(), text, is_argument: false, is_code: false }
    }

    fn problem(&self) -> Option<String> {
        if self.text.starts_with(LITERAL) {
            return None;
        }
        let reference = if self.is_code {
            None
        } else if self.is_argument {
            // The value of an option, as in `--url=${URL}`, counts as a whole.
            let value = self.text.split_once('=').map(|(_, value)| value);
            Reference::of_whole(self.text).or_else(|| Reference::of_whole(value?))
        } else {
            Reference::find(self.text)
        };
        match reference {
            Some(reference) => {
                Some(format!("{} contains {reference}, which relupd does not resolve", self.key))
            }
            None => has_password(self.text, self.is_code)
                .then(|| format!("{} has a URL with a password, which every viewer could read", self.key)),
        }
    }
}

/// Whether a URL in the text has a password that is not inserted later. Only code can expand a variable.
fn has_password(text: &str, is_code: bool) -> bool {
    let is_written_out = |password: &str| {
        let is_inserted = password.starts_with("{{") || (is_code && password.starts_with(['$', '#']));
        !password.is_empty() && !is_inserted
    };
    text.split("://").skip(1).any(|rest| {
        let url = rest.split_whitespace().next().unwrap_or_default();
        let authority = url.split(['/', '?']).next().unwrap_or_default();
        let of_user = authority.rsplit_once('@').and_then(|(user, _)| user.split_once(':'));
        let in_parameter = url.split(['?', '&', ';']).skip(1).any(|parameter| {
            let parameter = parameter.to_ascii_lowercase();
            PASSWORD_PARAMETERS.iter().any(|name| parameter.strip_prefix(name).is_some_and(is_written_out))
        });
        in_parameter || of_user.is_some_and(|(_, password)| is_written_out(password))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::parse;

    fn spec(lines: &str) -> AppSpec {
        parse(&format!("name = 'shop'\n{lines}")).unwrap()
    }

    fn refusal(lines: &str) -> Option<String> {
        spec(lines).check_added_values(None, Format::OF_0_7).err().map(|error| error.line())
    }

    #[test]
    fn a_placeholder_or_a_password_is_refused_without_being_quoted() {
        for value in [
            "${HUNTER}",
            "$HUNTER",
            "{{ .HUNTER }}",
            "<%= HUNTER %>",
            "op://shop/HUNTER",
            "ecto://shop:HUNTER@db/shop",
            "redis://:HUNTER@cache:6379",
            "ecto://{{secret.USER}}:HUNTER@db",
            "jdbc:postgresql://db/shop?user=shop&password=HUNTER",
        ] {
            let refusal = refusal(&format!("environment.KEY = '{value}'")).expect(value);
            assert!(refusal.starts_with("environment.KEY ") && !refusal.contains("HUNTER"), "{refusal}");
        }
        for run in ["'${URL}'", "'--url=$URL'", "'ecto://shop:hunter2@db'"] {
            assert!(
                refusal(&format!("task = [{{ name = 'a', run = ['bin/a', {run}] }}]")).is_some(),
                "{run}"
            );
        }
    }

    #[test]
    fn secrets_code_and_literal_text_are_accepted() {
        for lines in [
            "environment.KEY = 'ecto://shop:{{secret.PASSWORD}}@db:5432/shop'",
            "environment.KEY = 'ecto://shop:{{ secret.PASSWORD }}@db/shop?password={{secret.PASSWORD}}'",
            "environment.KEY = 'https://example.com:8443/users/ann@example.com'",
            "environment.KEY = 'ssh://git@example.com:22/shop'",
            "environment.KEY = '{{literal}}${HOME}'",
            "hooks.after_start = ['/bin/sh', '-c', '$PROGRAM']",
            "hooks.after_start = ['/bin/sh', '-c', 'curl http://shop:$TOKEN@balancer']",
        ] {
            assert_eq!(refusal(lines), None, "{lines}");
        }
    }

    #[test]
    fn only_a_value_that_the_stored_spec_lacks_is_refused() {
        let stored = spec("environment.A = '${A}'");
        let check = |lines: &str| spec(lines).check_added_values(Some(&stored), Format::OLDEST_LIVE);
        assert!(check("environment = { A = '${A}', PORT = '80' }").is_ok());
        assert!(
            check("environment = { A = '${A}', B = '${A}' }").unwrap_err().text.starts_with("environment.B ")
        );
        assert!(check("environment.A = '{{literal}}${A}'").unwrap_err().text.contains("requires format 16"));
    }
}
