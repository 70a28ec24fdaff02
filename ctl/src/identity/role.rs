//! The value of `--role`.

use clap::ValueEnum;
use relupd_proto::api::v1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    /// Read-only access
    Viewer,
    /// Viewer access, plus push releases, plan, and control rollouts and apps
    Operator,
    /// Full access, including managing nodes and operators
    Admin,
}

impl RoleArg {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl From<RoleArg> for v1::Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Viewer => Self::Viewer,
            RoleArg::Operator => Self::Operator,
            RoleArg::Admin => Self::Admin,
        }
    }
}
