//! The programs and the figures that a run measures.

use crate::artifacts::Binaries;
use std::path::PathBuf;

#[derive(Debug)]
pub struct Benchmarks {
    pub directory: PathBuf,
    pub binaries: Binaries,
    /// Measures only these figures, or all if empty.
    pub only: Vec<String>,
}

impl Benchmarks {
    pub(super) fn wants(&self, figures: &[&str]) -> bool {
        self.only.is_empty() || figures.iter().any(|figure| self.only.iter().any(|only| only == figure))
    }
}
