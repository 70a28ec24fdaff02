//! Checks that one order of all operations explains every answer that the cluster gave during faults.

mod check;
mod interpret;
mod model;

pub use check::{HistoryVerdict, check};
pub use model::{CommandResult, Register, RegisterOperation, Seen};

use crate::calls::Call;
use crate::report::{Figure, Show};
use anyhow::Context as _;
use interpret::interpret;
use relupd_sys::clock::Monotonic;
use std::io::{BufWriter, Write as _};
use std::path::Path;

/// Checks calls and prints the result. The figures' names end with `of`.
pub fn figures(calls: &[Call], of: &str, show: Show) -> Vec<Figure> {
    let verdict = check(calls);
    for violation in &verdict.violations {
        show.say(&format!("  ✗ {violation}"));
    }
    show.confirmed(&format!(
        "one order of all operations explains {} answers on {} registers; {} commands had no answer",
        verdict.operations, verdict.registers, verdict.unknown
    ));
    vec![
        Figure::some(&format!("history_operations{of}"), verdict.operations),
        Figure::counted(&format!("history_operations_unknown{of}"), verdict.unknown),
        Figure::exactly(&format!("history_violations{of}"), verdict.violations.len() as u64, 0),
    ]
}

/// Writes one call a line, with the operations that it stands for.
pub fn write(calls: &[Call], path: &Path) -> anyhow::Result<()> {
    let file = std::fs::File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
    let mut file = BufWriter::new(file);
    let begin = calls.iter().map(|call| call.asked).min();
    for call in calls {
        let ms = |at: Option<Monotonic>| Some(at?.since(begin?).as_secs_f64() * 1000.0);
        let line = serde_json::json!({
            "asked_ms": ms(Some(call.asked)),
            "answered_ms": ms(call.answered),
            "at": call.at,
            "arguments": call.arguments,
            "code": call.ended.as_ref().map(|ended| ended.code),
            "said": call.ended.as_ref().map(|ended| ended.stderr.trim().to_owned()),
            "operations": interpret(call).iter().map(|operation| format!("{operation:?}")).collect::<Vec<_>>(),
        });
        writeln!(file, "{line}")?;
    }
    file.flush().context("cannot write the history")
}
