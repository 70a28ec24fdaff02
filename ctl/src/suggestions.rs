//! Keeps the commands that relupctl suggests on the cluster that the user chose. Every cluster has a rollout `r1`, so a
//! pasted command that lacked `--local` could act on production.

use std::sync::OnceLock;

/// These run on a host, or choose their cluster themselves.
const ELSEWHERE: [&str; 7] = ["-", "app setup", "cluster init", "cluster join", "init", "local ", "upgrade "];

static FLAG: OnceLock<String> = OnceLock::new();

/// `flag` chose the cluster of this process, such as `--env staging`.
pub(crate) fn stay_on(flag: String) {
    FLAG.get_or_init(|| flag);
}

pub(crate) fn on_this_cluster(text: &str) -> String {
    FLAG.get().map_or_else(|| text.to_owned(), |flag| with_flag(text, flag))
}

fn with_flag(text: &str, flag: &str) -> String {
    let mut parts = text.split("`relupctl ");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, rest| {
        let has_flag = rest.split('`').next().is_some_and(|command| command.contains(flag));
        if has_flag || ELSEWHERE.iter().any(|start| rest.starts_with(start)) {
            format!("{text}`relupctl {rest}")
        } else {
            format!("{text}`relupctl {flag} {rest}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_for_the_cluster_gain_the_flag() {
        let kept = "`relupctl app setup shop`, `relupctl local stop` or `relupctl deploy --local`";
        assert_eq!(
            with_flag(&format!("run `relupctl rollout abort r1`, {kept}"), "--local"),
            format!("run `relupctl --local rollout abort r1`, {kept}")
        );
    }
}
