//! Compares the sample output in the manual with what the programs print.
//!
//! A sample is a code block after `<!-- sample: NAME -->`. A line that starts with `$ ` is a command, and is not compared.
//! `...` stands for any lines, or at the end of a line for the rest of it.

use anyhow::{Context as _, ensure};
use regex::Regex;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// What differs between runs: times, addresses, IDs, sizes, file counts, durations, and the widths of tables.
static VARYING: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"\d\d:\d\d:\d\dZ",
        r"\d+(\.\d+){3}(:\d+)?",
        r"\+g[0-9a-f]{7}",
        r"\b[pr]\d+\b",
        r"\b[\d.]+ ([kMGT]?B|files)\b",
        r"\b[\d.]+m?s\b",
        r"\b\d+m( \d+s)?\b",
        "─+",
    ];
    Regex::new(&patterns.join("|")).expect("a regular expression")
});

/// Fails unless `output` matches the sample of this name on `page`, a path in the repository.
pub fn check_sample(page: &str, name: &str, output: &str) -> anyhow::Result<()> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page))?;
    let (_, rest) = text
        .split_once(&format!("<!-- sample: {name} -->\n```\n"))
        .with_context(|| format!("{page} has no sample {name:?}"))?;
    let sample = rest.split("```").next().unwrap_or_default();
    ensure!(matches(sample, output), "{page} shows:\n{sample}\nbut the program prints:\n{output}");
    Ok(())
}

fn matches(sample: &str, output: &str) -> bool {
    let mut sample = normalized(sample);
    sample.retain(|line| !line.starts_with("$ "));
    let mut output = normalized(output);
    // Whether a plan has to wait for its nodes depends on the machine's load.
    output.retain(|line| !(line.starts_with("waiting for ") && line.contains(" to fetch and check ")));
    // A sample is an excerpt, so it may start at any line.
    !sample.is_empty() && (0..output.len()).any(|start| starts_with(&output[start..], &sample))
}

fn starts_with(output: &[String], sample: &[String]) -> bool {
    let Some((expected, rest)) = sample.split_first() else { return true };
    if expected == "..." {
        return (0..=output.len()).any(|skipped| starts_with(&output[skipped..], rest));
    }
    output.split_first().is_some_and(|(line, later)| {
        expected.strip_suffix("...").map_or(line == expected, |start| line.starts_with(start))
            && starts_with(later, rest)
    })
}

fn normalized(text: &str) -> Vec<String> {
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty()).map(|line| VARYING.replace_all(&line, "_").into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn a_plan_may_wait_for_slow_nodes() {
        let output = "1 file changed\nwaiting for n1, n2 to fetch and check shop 1.0.0\nHot upgrade\n";
        assert!(matches("1 file changed\nHot upgrade", output));
    }

    #[test]
    fn only_marked_gaps_and_varying_values_may_differ() {
        let output = "plan p7: 3 nodes, at least 6s\nn1   hot\nn2   restart: no relup\n";
        assert!(matches("$ relupctl plan\nplan p2: 3 nodes, at least 1m 30s\n...\nn2 restart...", output));
        for stale in
            ["plan p7: 2 nodes, at least 6s", "n2 restart", "plan...\nn2...", "n2...\n...\nn1 hot", ""]
        {
            assert!(!matches(stale, output), "{stale}");
        }
    }
}
