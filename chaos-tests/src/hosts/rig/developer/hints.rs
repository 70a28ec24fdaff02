//! Reads from relupctl's output what it tells its user to do next.

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// Run relupctl with these arguments.
    Run(String),
    /// Repeat the command with these flags.
    Add(String),
}

/// The first suggestion in the last hint. Only the names in `nodes` count as values of a flag.
pub(super) fn advice(output: &str, nodes: &[&str]) -> Option<Advice> {
    let hint = output.rsplit_once("hint: ")?.1.lines().next()?;
    let flag = hint.find("--");
    if let Some((before, command)) = hint.split_once("`relupctl ")
        && flag.is_none_or(|flag| flag > before.len())
    {
        return Some(Advice::Run(command.split_once('`')?.0.to_owned()));
    }
    let flags = hint[flag?..].split(['`', ',', ';']).next()?;
    let words = flags.split(' ').take_while(|word| word.starts_with("--") || nodes.contains(word));
    Some(Advice::Add(words.collect::<Vec<_>>().join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_command_or_flag_of_the_last_hint_is_followed() {
        let run = |command: &str| Some(Advice::Run(command.to_owned()));
        let add = |flags: &str| Some(Advice::Add(flags.to_owned()));
        for (output, expected) in [
            ("hint: run `relupctl deploy --skip-node n3`", run("deploy --skip-node n3")),
            ("hint: pass `--skip-node n3`, or run `relupctl node remove n3`", add("--skip-node n3")),
            ("hint: add --skip-node n2 --skip-node n3 to go on", add("--skip-node n2 --skip-node n3")),
            ("hint: run `relupctl status`\nerror: no; hint: pass --yes to deploy\n--help", add("--yes")),
            ("error: --hot was refused; hint: repair the app first", None),
            ("error: run `relupctl status`", None),
        ] {
            assert_eq!(advice(output, &["n2", "n3"]), expected, "{output}");
        }
    }
}
