//! Formats the results of the comparison as Markdown tables.

use crate::report::RunReport;

/// The parts that upgrade, with their titles.
const UPGRADERS: [(&str, &str); 5] = [
    ("hot", "relupd, hot"),
    ("overlap", "relupd, overlapping"),
    ("restart", "relupd, by restart"),
    ("ansible", "Ansible, `serial: 1`"),
    ("script", "shell script"),
];

const UPGRADES: &str = "| three hosts, 200 requests/s each | time per host | requests lost per host | \
                        a release that is unhealthy on the second host |\n|---|---|---|---|\n";

const PEERS: &str = "| | relupd | the other | ratio |\n|---|---|---|---|\n";

/// Title, the other tool, the end of the figures' names, unit and decimals.
const DAEMONS: [(&str, &str, &str, &str, usize); 5] = [
    ("a commit on three nodes, median", "etcd", "commit_p50_ms", "ms", 2),
    ("50 nodes: a death is seen by all, median", "serf", "death_seen_by_all_p50_s", "s", 1),
    ("50 nodes: CPU of an idle daemon, median", "serf", "idle_cpu_p50_percent", "%", 2),
    ("50 nodes: CPU of the busiest one", "serf", "idle_cpu_max_percent", "%", 2),
    ("50 nodes: memory of an idle daemon, median", "serf", "idle_rss_p50_mb", "MB", 0),
];

/// What was not measured has no row.
#[must_use]
pub fn markdown(report: &RunReport) -> String {
    let upgrades: String =
        UPGRADERS.iter().filter_map(|(part, title)| upgrade(report, part, title)).collect();
    let daemons = DAEMONS.iter().filter_map(|(title, other, figure, unit, decimals)| {
        let (ours, theirs) =
            (report.value(&format!("relupd_{figure}"))?, report.value(&format!("{other}_{figure}"))?);
        let ratio = ours / theirs;
        Some(format!(
            "| {title} | {ours:.decimals$} {unit} | {other}: {theirs:.decimals$} {unit} | {ratio:.2} |\n"
        ))
    });
    let tables = [(UPGRADES, upgrades), (PEERS, daemons.collect())];
    let filled = tables.iter().filter(|(_, rows)| !rows.is_empty());
    filled.map(|(head, rows)| format!("{head}{rows}")).collect::<Vec<_>>().join("\n")
}

fn upgrade(report: &RunReport, part: &str, title: &str) -> Option<String> {
    let value = |figure| report.value(&format!("{part}_{figure}"));
    let (seconds, lost) = (value("per_host_s")?, value("lost_per_host")?);
    let ratio = report.value("ansible_per_host_s").filter(|_| part != "ansible");
    let ratio = ratio.map(|ansible| format!(" ({:.2} of Ansible's)", seconds / ansible)).unwrap_or_default();
    // A single lost request must not be rounded away.
    let lost = lost.ceil();
    let (ended, lost_by_it) = (value("bad_release_s")?, value("bad_release_lost")?);
    let left = match (value("bad_release_hosts_left_on_it")?, value("bad_release_hosts_left_sick")?) {
        (0.0, 0.0) => "all hosts are back".to_owned(),
        (on_it, 0.0) => format!("{on_it} of 3 left on it"),
        (on_it, unhealthy) => format!("{on_it} of 3 left on it, {unhealthy} unhealthy"),
    };
    Some(format!(
        "| {title} | {seconds:.1} s{ratio} | {lost} | {left} after {ended:.1} s; {lost_by_it} requests lost |\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Figure;

    fn report(figures: &[(&str, f64)]) -> RunReport {
        let mut report = RunReport::default();
        report.extend(figures.iter().map(|(name, value)| Figure::measured(name, *value, "")));
        report
    }

    #[test]
    fn what_was_not_measured_for_both_has_no_row() {
        let report = report(&[
            ("relupd_commit_p50_ms", 1.0),
            ("etcd_commit_p50_ms", 2.0),
            ("relupd_idle_rss_p50_mb", 20.0),
        ]);
        let row = "| a commit on three nodes, median | 1.00 ms | etcd: 2.00 ms | 0.50 |\n";
        assert_eq!(markdown(&report), format!("{PEERS}{row}"));
    }

    #[test]
    fn a_row_shows_one_lost_request_and_what_a_bad_release_has_left() {
        let report = report(&[
            ("ansible_per_host_s", 8.0),
            ("script_per_host_s", 2.0),
            ("script_lost_per_host", 1.0 / 9.0),
            ("script_bad_release_s", 14.0),
            ("script_bad_release_lost", 700.0),
            ("script_bad_release_hosts_left_on_it", 2.0),
            ("script_bad_release_hosts_left_sick", 1.0),
        ]);
        let row = "| shell script | 2.0 s (0.25 of Ansible's) | 1 | \
                   2 of 3 left on it, 1 unhealthy after 14.0 s; 700 requests lost |\n";
        assert_eq!(markdown(&report), format!("{UPGRADES}{row}"));
    }
}
