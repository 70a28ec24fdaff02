//! Formats operators.

use crate::output::{human, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn operators_table(operators: &[v1::Operator], now: Timestamp, verbose: bool) -> String {
    if operators.is_empty() {
        return "no operators yet; add one with `relupctl operator add NAME --role ROLE`".to_owned();
    }
    let mut header = vec!["operator", "role", "added", "expires"];
    let has_limits = operators.iter().any(|operator| !operator.apps.is_empty());
    header.extend(has_limits.then_some("apps"));
    header.extend(verbose.then_some("serial"));
    let mut table = table(&header);
    for operator in operators {
        let mut row = vec![
            operator.name.clone(),
            human::label(operator.role()) + if operator.console { ", console" } else { "" },
            human::ago(operator.added_at.as_ref(), now),
            human::ago(operator.expires_at.as_ref(), now),
        ];
        if has_limits {
            row.push(if operator.apps.is_empty() { "all".to_owned() } else { operator.apps.join(", ") });
        }
        row.extend(verbose.then(|| operator.serial.clone()));
        table.add_row(row);
    }
    table.text()
}
