//! Summarizes a program's last output for error messages.

const LINES: usize = 5;
const LINE_BYTES: usize = 400;
const BYTES: usize = 1000;
const SEPARATOR: &str = " | ";

/// Lines that the runtime system prints after every failed boot, and relx's script before every start.
const NOISE: [&str; 6] = [
    "Crash dump is being written",
    "Runtime terminating during boot ()",
    "init terminating in do_boot ()",
    "No cookie is set or found",
    "Exec: /",
    "Root: /",
];

/// The prefix of an Elixir exception. The stack trace that follows would otherwise push it out of the summary.
const EXCEPTION: &str = "** (";

/// Joins the lines that explain an exit into one short line, or `None` if there are none. `output` must be masked.
pub fn last_lines(output: &str) -> Option<String> {
    // relx also prints its root on a line of its own.
    let root = output.lines().rev().find_map(|line| line.strip_prefix("Root: ")).unwrap_or_default();
    let is_useful = |line: &String| {
        !["", "done", root].contains(&line.as_str()) && !NOISE.iter().any(|noise| line.starts_with(noise))
    };
    let lines: Vec<String> = output.lines().map(printable).filter(is_useful).collect();
    // Elixir's message can land in the middle of the line about the crash dump, which then ends with a lone "done".
    let has_crashed =
        output.lines().rev().take(LINES).any(|line| line.starts_with(NOISE[0]) || line == "done");
    let exception = lines.iter().rposition(|line| line.starts_with(EXCEPTION)).filter(|_| has_crashed);
    // The first of several consecutive exceptions is the outermost.
    let begins = exception
        .map(|last| last - lines[..last].iter().rev().take_while(|line| line.starts_with(EXCEPTION)).count());
    let mut chosen = &lines[begins.unwrap_or(lines.len().saturating_sub(LINES))..];
    chosen = &chosen[..chosen.len().min(LINES)];
    while chosen.iter().map(|line| line.len() + SEPARATOR.len()).sum::<usize>() > BYTES {
        chosen = if begins.is_some() { &chosen[..chosen.len() - 1] } else { &chosen[1..] };
    }
    (!chosen.is_empty()).then(|| chosen.join(SEPARATOR))
}

/// Removes the indentation of Erlang's reports, and escapes control characters. A long line is truncated at the end,
/// because the cause comes first.
fn printable(line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    let line: String = words.join(" ").chars().map(escaped).collect();
    if line.len() > LINE_BYTES {
        format!("{}...", &line[..line.floor_char_boundary(LINE_BYTES)])
    } else {
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUMP: &str = "\nCrash dump is being written to: erl_crash.dump...done\n";

    #[test]
    fn the_last_lines_are_joined() {
        assert_eq!(last_lines(" \n\n"), None);
        assert_eq!(last_lines("1\n2\n3\n\n  4\t a\r\n5\n6").unwrap(), "2 | 3 | 4 a | 5 | 6");
        assert_eq!(last_lines("\x1b[31mred\x07").unwrap(), "\\u{1b}[31mred\\u{7}");
    }

    #[test]
    fn a_failed_boot_is_explained_by_its_cause() {
        let cause = format!("Kernel pid terminated (no table {})", "ü".repeat(BYTES));
        let last = last_lines(&format!("{cause}\n{DUMP}")).unwrap();
        assert!(last.starts_with("Kernel pid terminated (no table") && last.ends_with("ü..."), "{last}");
        let trace = "    (elixir) lib/config.ex:1: Config.eval/2\n".repeat(9);
        let last = last_lines(&format!("booting\n** (RuntimeError) POOL is missing\n{trace}{DUMP}")).unwrap();
        assert!(last.starts_with("** (RuntimeError) POOL is missing | (elixir)"), "{last}");
    }

    #[test]
    fn an_exception_within_the_line_about_the_crash_dump_is_the_cause() {
        let trace = "    (stdlib 4.2) erl_eval.erl:282: :erl_eval.expr/6\n".repeat(8);
        let output = format!(
            "Crash dump is being written to: x.dump...ERROR! Config provider failed with:\n** (System.EnvError) no PORT\n{trace}\ndone\n"
        );
        let last = last_lines(&output).unwrap();
        assert!(last.starts_with("** (System.EnvError) no PORT | "), "{last}");
    }
}
