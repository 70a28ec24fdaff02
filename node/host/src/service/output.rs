//! Summarizes a program's last output for error messages.

use relupd_core::words::without_colours;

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

/// Only announces the exception on the next line.
const WRAPPER: &str = "** (EXIT) an exception was raised:";

/// The runtime system's last words, which include the reason as an Erlang term.
const SLOGANS: [&str; 3] =
    ["Kernel pid terminated", "init terminating in do_boot", "Runtime terminating during boot"];

/// The headings of OTP's own reports. They take dozens of lines to repeat the slogan.
const REPORTS: [&str; 4] = ["=CRASH REPORT=", "=SUPERVISOR REPORT=", "=INFO REPORT=", "=PROGRESS REPORT="];

/// Joins the lines that explain an exit into one short line, or `None` if there are none. After a crash it starts with
/// the cause. `output` must be masked.
pub fn last_lines(output: &str) -> Option<String> {
    let output = &without_colours(output);
    // relx also prints its root on a line of its own.
    let root = output.lines().rev().find_map(|line| line.strip_prefix("Root: ")).unwrap_or_default();
    let is_useful = |line: &&str| {
        !["", "done", root, WRAPPER].contains(line) && !NOISE.iter().any(|noise| line.starts_with(noise))
    };
    let lines: Vec<&str> = output.lines().map(str::trim).map(after_dump_notice).filter(is_useful).collect();
    let slogan = lines.iter().copied().rfind(|line| is_slogan(line));
    // Elixir's message can land in the middle of the line about the crash dump, which then ends with a lone "done".
    let has_crashed = slogan.is_some()
        || output.lines().rev().take(LINES).any(|line| line.starts_with(NOISE[0]) || line == "done");
    let (mut chosen, starts_with_cause): (Vec<String>, bool) = match (exception(&lines), slogan) {
        (Some(exception), _) if has_crashed => {
            (exception.iter().copied().take_while(|line| !is_slogan(line)).map(printable).collect(), true)
        }
        (_, Some(slogan)) => {
            let own: Vec<&str> =
                outside_reports(output).filter(|line| is_useful(line) && !is_slogan(line)).collect();
            let own = last(&own, 2).iter().copied().map(printable);
            ([printable(&cause(slogan))].into_iter().chain(own).collect(), true)
        }
        (_, None) => (last(&lines, LINES).iter().copied().map(printable).collect(), false),
    };
    // An app with several log handlers prints each message more than once.
    chosen.dedup();
    while chosen.iter().map(|line| line.len() + SEPARATOR.len()).sum::<usize>() > BYTES {
        chosen.remove(if starts_with_cause { chosen.len() - 1 } else { 0 });
    }
    (!chosen.is_empty()).then(|| chosen.join(SEPARATOR))
}

/// The first of the lines that [`last_lines`] has joined. After a crash, that is its cause.
#[must_use]
pub fn first_line(joined: &str) -> &str {
    joined.split(SEPARATOR).next().unwrap_or_default()
}

/// The runtime system ends the line about the crash dump only when the dump is written, so other output can land in it.
fn after_dump_notice(line: &str) -> &str {
    let rest = line.strip_prefix(NOISE[0]).and_then(|rest| rest.split_once("..."));
    rest.map_or(line, |(_, rest)| rest.strip_prefix("done").unwrap_or(rest).trim())
}

fn last<'a>(lines: &'a [&'a str], count: usize) -> &'a [&'a str] {
    &lines[lines.len().saturating_sub(count)..]
}

/// Up to OTP 25, the slogan is also printed as a tuple.
fn is_slogan(line: &str) -> bool {
    SLOGANS.iter().any(|slogan| line.trim_start_matches(['{', '"']).starts_with(slogan))
}

/// The last Elixir exception, and the top of its stack trace.
fn exception<'a>(lines: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let last = lines.iter().rposition(|line| line.starts_with(EXCEPTION))?;
    // The first of several consecutive exceptions is the outermost. With many, the innermost must still be shown.
    let outer = lines[..last].iter().rev().take(2).take_while(|line| line.starts_with(EXCEPTION)).count();
    Some(&lines[last - outer..lines.len().min(last - outer + LINES)])
}

/// A report ends with an empty line, which the journal drops, so the indentation of its lines identifies them.
fn outside_reports(output: &str) -> impl Iterator<Item = &str> {
    let mut is_in_report = false;
    output.lines().filter_map(move |line| {
        is_in_report = REPORTS.iter().any(|heading| line.starts_with(heading))
            || (is_in_report && line.starts_with(' '));
        (!is_in_report).then(|| line.trim())
    })
}

/// The innermost reason in a slogan. Each supervisor wraps it once more, which would push it past the end of the line.
fn cause(slogan: &str) -> String {
    let Some((_, failure)) = slogan.split_once("{application_start_failure,") else {
        return slogan.to_owned();
    };
    let (application, reason) = failure.split_once(',').unwrap_or((failure, ""));
    let reason = reason.rfind("{failed_to_start_child,").map_or(reason, |begins| &reason[begins..]);
    let reason = reason.replace("\\\"", "\"");
    format!("application {application} failed to start: {}", raised(&reason).unwrap_or(reason))
}

/// An Elixir exception within an Erlang term. The VM can exit before Elixir's logger has printed it.
fn raised(term: &str) -> Option<String> {
    let between = |start, end| Some(term.split_once(start)?.1.split_once(end)?.0);
    let (name, message) = (between("'__struct__' => 'Elixir.", "'")?, between("message => <<\"", "\">>")?);
    term.contains("'__exception__' => true").then(|| format!("{EXCEPTION}{name}) {message}"))
}

/// Removes the indentation of Erlang's reports, and escapes control characters. A long line is truncated at the end,
/// because the cause comes first.
pub fn printable(line: &str) -> String {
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
        assert_eq!(last_lines("\x1b[1;49;95mno port\n\x1b[0m\n").unwrap(), "no port");
        assert_eq!(last_lines("1\n2\n3\n\n  4\t a\r\n5\n6").unwrap(), "2 | 3 | 4 a | 5 | 6");
        assert_eq!(last_lines("\x1b[2Jred\x07").unwrap(), "\\u{1b}[2Jred\\u{7}");
        assert_eq!(last_lines(&"\x1b[1;49;95mno file\n\x1b[0m".repeat(3)).unwrap(), "no file");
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

    #[test]
    fn an_error_on_the_same_line_as_the_crash_dump_is_kept() {
        let trace = "    (stdlib 4.2) erl_eval.erl:282: :erl_eval.expr/6\n".repeat(8);
        for notice in ["x.dump...", "x.dump...done"] {
            let output = format!(
                "Crash dump is being written to: {notice}** (RuntimeError) no vault\n{trace}\ndone\n"
            );
            let last = last_lines(&output).unwrap();
            assert!(last.starts_with("** (RuntimeError) no vault | (stdlib"), "{last}");
        }
        assert_eq!(
            last_lines("Crash dump is being written to: x.dump...no vault\ndone").unwrap(),
            "no vault"
        );
    }

    #[test]
    fn an_elixir_exception_comes_first_without_its_wrappers() {
        let output = format!(
            "08:40:47.726 [notice] Application hello exited: shutdown: failed to start child: Hello.Server
    ** (EXIT) an exception was raised:
        ** (System.EnvError) could not fetch environment variable \"PORT\" because it is not set
            (hello 1.0.0) lib/server.ex:7: Hello.Server.start_link/1
Kernel pid terminated (application_controller) ({{application_start_failure,hello,{{}}}})\n{DUMP}"
        );
        assert_eq!(
            last_lines(&output).unwrap(),
            "** (System.EnvError) could not fetch environment variable \"PORT\" because it is not set | \
             (hello 1.0.0) lib/server.ex:7: Hello.Server.start_link/1"
        );
    }

    #[test]
    fn an_exception_that_elixir_did_not_get_to_log_is_read_from_the_slogan() {
        let exception = r#"#{'__exception__' => true,'__struct__' => 'Elixir.RuntimeError',message => <<\"no database\">>}"#;
        let slogan = format!(
            "Kernel pid terminated (application_controller) ({{application_start_failure,hello,{{bad_return,{exception}"
        );
        assert_eq!(
            last_lines(&slogan).unwrap(),
            "application hello failed to start: ** (RuntimeError) no database"
        );
    }

    #[test]
    fn an_erlang_crash_is_explained_by_its_innermost_reason_and_not_by_the_end_of_a_report() {
        let supervisors = "{shutdown,{failed_to_start_child,a_supervisor_with_a_long_name,".repeat(8);
        let reason = format!(
            r#"{{application_start_failure,shop,{{{supervisors}{{failed_to_start_child,db,{{unset,\"POOL\"}}}}"#
        );
        let report =
            "=CRASH REPORT==== 29-Dec-2026::08:41:02 ===\n  crasher:\n    heap_size: 376\n  neighbours:\n";
        let slogan = format!("Kernel pid terminated (application_controller) (\"{reason}\")\n");
        for output in
            [format!("no pool\n{report}{slogan}{DUMP}"), format!("no pool\n{slogan}{report}{report}")]
        {
            assert_eq!(
                last_lines(&output).unwrap(),
                r#"application shop failed to start: {failed_to_start_child,db,{unset,"POOL"}}") | no pool"#
            );
        }
    }
}
