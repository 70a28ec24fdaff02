//! Reads the specs that a cluster stores. They may have keys or values that only a newer relupctl knows.

use relupd_core::spec::{self, AppSpec};
use relupd_core::toml_reader::Problem;
use relupd_core::{Message, message};

/// Parses the spec that the cluster has sent for this app. The daemon has already accepted it, so an error means that this
/// relupctl is too old. A caller must not continue as if the app did not exist.
pub(crate) fn parse(app: &str, text: &str) -> Result<AppSpec, Message> {
    spec::read(&spec::respell(text)).map_err(|errors| {
        let problems = Vec::from_iter(errors.problems.iter().map(describe));
        let version = env!("CARGO_PKG_VERSION");
        message!(
            "cannot read the spec of app {app}: {}", problems.join("; ");
            hint: "install a newer relupctl: this one is {version}, and `relupctl node list` shows the cluster's version"
        )
    })
}

/// Describes a problem without the parser's line number and suggestions. They are for a file's author, and mislead here.
fn describe(problem: &Problem) -> String {
    if problem.is_unknown_key {
        return format!("unknown key `{}`", problem.key);
    }
    Problem { line: None, ..problem.clone() }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_app_and_each_key_and_asks_for_a_newer_relupctl() {
        let error = parse("blog", "name = 'blog'\nkeeps = 1\nupgrade.method = 'newer'").unwrap_err();
        assert!(error.text.contains("app blog: unknown key `keeps`; upgrade.method: "), "{error}");
        assert!(error.hints().any(|hint| hint.contains("a newer relupctl")), "{error:?}");
    }
}
