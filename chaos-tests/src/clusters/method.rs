//! How a deploy is told to upgrade the nodes.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Hot,
    Restart,
}

impl Method {
    pub(super) const BOTH: [Self; 2] = [Self::Hot, Self::Restart];
}

impl fmt::Display for Method {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Hot => "hot",
            Self::Restart => "restart",
        })
    }
}
