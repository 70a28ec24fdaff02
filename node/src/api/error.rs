//! Converts errors to gRPC statuses: a message with cause and remedy for people, and a metadata code for programs.

use super::control::ControlError;
use crate::cluster::signer::IssueError;
use crate::releases::RequestError;
use crate::store::StoreError;
use relupd_core::duration;
use relupd_core::ids::NodeId;
use relupd_core::risk::{Risk, RiskKind};
use relupd_core::state::ClusterState;
use relupd_core::state::node::Role;
use relupd_core::state::rejection::Rejection;
use relupd_core::{Message, words};
use relupd_proto::api::v1;
use relupd_raft::{ProposeError, ReadError};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata key for the error code.
const CODE: &str = "relupd-code";

/// The metadata key for the app that a limited key was refused, which the audit trail records.
pub(super) const REFUSED_APP: &str = "relupd-app";

fn status(code: Code, name: &'static str, message: impl Into<Message>) -> Status {
    let mut status = Status::new(code, message.into().line());
    status.metadata_mut().insert(CODE, MetadataValue::from_static(name));
    status
}

pub(crate) fn invalid(message: impl Into<Message>) -> Status {
    status(Code::InvalidArgument, "invalid", message)
}

pub(crate) fn not_found(message: impl Into<Message>) -> Status {
    status(Code::NotFound, "not-found", message)
}

/// The cluster's current state does not allow the request.
pub(crate) fn refused(message: impl Into<Message>) -> Status {
    status(Code::FailedPrecondition, "rejected", message)
}

/// The request would leave too few voters for a quorum, so the caller has to force it.
pub(crate) fn costs_quorum(message: impl Into<Message>) -> Status {
    let risk = Risk::new(RiskKind::CostsQuorum, message);
    risky(risk.what.clone(), &[risk])
}

/// The request does not accept these risks.
pub(crate) fn risky(message: Message, risks: &[Risk]) -> Status {
    let costs_quorum = risks.iter().any(|risk| risk.kind == RiskKind::CostsQuorum);
    let code = if costs_quorum { RiskKind::CostsQuorum.name() } else { "risk" };
    relupd_proto::risks::attached(&status(Code::FailedPrecondition, code, message), shown_risks(risks))
}

pub(crate) fn shown_risks(risks: &[Risk]) -> Vec<v1::Risk> {
    let shown = |Risk { kind, what, flags }: &Risk| v1::Risk {
        name: kind.name().to_owned(),
        text: what.line(),
        flags: flags.clone(),
    };
    risks.iter().map(shown).collect()
}

/// The node would keep running its apps after its removal, so the caller has to drain it first.
pub(crate) fn runs_apps(message: impl Into<Message>) -> Status {
    status(Code::FailedPrecondition, "runs-apps", message)
}

/// The same request may succeed later.
pub(crate) fn unavailable(message: impl Into<Message>) -> Status {
    status(Code::Unavailable, "unavailable", message)
}

/// The caller's role does not allow the request.
pub(crate) fn forbidden(message: impl Into<Message>) -> Status {
    status(Code::PermissionDenied, "forbidden", message)
}

/// A bug in relupd.
pub(crate) fn internal(message: impl Into<Message>) -> Status {
    status(Code::Internal, "internal", message)
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        let mut status = forbidden(Message::of(&denied));
        if let Denied::Limited { app: Some(app), .. } = &denied
            && let Ok(app) = app.as_str().parse()
        {
            status.metadata_mut().insert(REFUSED_APP, app);
        }
        status
    }
}

/// Converts a daemon error. Errors specific to one host are prefixed with `node`; `state` supplies node names.
pub(crate) fn from_control(error: &ControlError, node: &str, state: Option<&ClusterState>) -> Status {
    let here = || Message::of(error).context(format!("node {node}"));
    match error {
        ControlError::Rejected(rejection) => {
            let text = match state {
                Some(state) => words::rejection(rejection, state),
                None => Message::of(rejection),
            };
            match rejection {
                Rejection::NoSuchApp(_)
                | Rejection::NoSuchNode(_)
                | Rejection::NoSuchOperator(_)
                | Rejection::NoSuchPlan(_)
                | Rejection::NoSuchRelease { .. }
                | Rejection::NoSuchRollout(_)
                | Rejection::NoSuchWebhook(_)
                | Rejection::NoSuchSecret { .. } => not_found(text),
                _ => refused(text),
            }
        }
        ControlError::NotInitialized => status(Code::FailedPrecondition, "not-initialized", here()),
        ControlError::AlreadyMember(_) => status(Code::FailedPrecondition, "already-member", here()),
        ControlError::Invalid(reason) => invalid(reason.clone()),
        ControlError::NoQuorum(_) => status(Code::Unavailable, "no-quorum", here()),
        ControlError::Unavailable(_) => unavailable(here()),
        ControlError::DiskFull { .. } => status(Code::ResourceExhausted, "disk-full", here()),
        ControlError::Internal { .. } => internal(here()),
    }
}

impl From<ProposeError> for ControlError {
    fn from(error: ProposeError) -> Self {
        let waited = |after| format!("no leader accepted the command within {}", duration::format(after));
        match error {
            ProposeError::NoQuorum { after } => Self::NoQuorum(waited(after)),
            ProposeError::Unknown => Self::NoQuorum(
                "lost contact with the leader; the command may or may not take effect".to_owned(),
            ),
            ProposeError::Refused { .. } | ProposeError::Stopped => Self::Unavailable(Message::of(&error)),
        }
    }
}

impl From<ReadError> for ControlError {
    fn from(error: ReadError) -> Self {
        let waited = |after| format!("no leader confirmed the state within {}", duration::format(after));
        match error {
            ReadError::NoQuorum { after } => Self::NoQuorum(waited(after)),
            ReadError::Stopped => Self::Unavailable(Message::of(&error)),
        }
    }
}

impl From<IssueError> for ControlError {
    fn from(error: IssueError) -> Self {
        Self::Unavailable(Message::of(&error))
    }
}

impl From<RequestError> for ControlError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Rejected(rejection) => Self::Rejected(rejection),
            RequestError::Invalid(reason) => Self::Invalid(reason),
            RequestError::Unavailable(reason) => Self::Unavailable(reason),
            RequestError::Store(StoreError::NoSpace { path, .. }) => {
                Self::DiskFull { path: path.display().to_string() }
            }
            RequestError::Store(
                error @ (StoreError::Mismatch { .. } | StoreError::InvalidManifest { .. }),
            ) => Self::Invalid(Message::of(&error)),
            RequestError::Store(
                error @ (StoreError::Missing(_) | StoreError::Corrupted { .. } | StoreError::Io { .. }),
            ) => Self::internal("use the release store", error),
            RequestError::Internal { what, source } => Self::Internal { what, source },
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
pub(crate) enum Denied {
    #[error("uid {0} may not use the local socket")]
    #[diagnostic(help("run relupctl as root or as the daemon's user, or connect remotely with --context"))]
    Uid(u32),
    #[error("this certificate is revoked")]
    #[diagnostic(help("ask an admin for a new one (`relupctl operator add NAME --role ROLE`)"))]
    Revoked,
    #[error("this certificate does not belong to an operator of this cluster")]
    #[diagnostic(help("ask an admin for one (`relupctl operator add NAME --role ROLE`)"))]
    UnknownCertificate,
    #[error("the CA of this certificate was retired")]
    #[diagnostic(help(
        "ask an admin for the new CA's fingerprint, and run `relupctl cluster rejoin --ca \
         FINGERPRINT`"
    ))]
    LockedOut,
    #[error("this certificate belongs to node {0}")]
    #[diagnostic(help("an admin can create an operator with `relupctl operator add NAME --role ROLE`"))]
    Node(NodeId),
    #[error("this requires role {needed}, but operator {name} has role {role}")]
    #[diagnostic(help("ask an admin"))]
    Role { name: String, role: Role, needed: Role },
    #[error("the key of operator {name} expired on {}", .at.strftime("%F at %H:%M UTC"))]
    #[diagnostic(help("it cannot be renewed; ask an admin for a new one"))]
    Expired { name: String, at: jiff::Timestamp },
    #[error("the key of operator {name} is limited to {apps}, so it cannot {what}")]
    #[diagnostic(help("use another key, or ask an admin"))]
    Limited { name: String, apps: String, what: String, app: Option<relupd_core::ids::AppName> },
    #[error("this only works over the node's local socket")]
    #[diagnostic(help("run relupctl on that host"))]
    NotLocal,
    #[error("operator {0} has no console access")]
    #[diagnostic(help("an admin can grant it with `relupctl operator allow {0} console`"))]
    Console(String),
    #[error("only root and the app's user may do this, not uid {0}")]
    NotAppUser(u32),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_reported_with_its_path_and_its_own_code() {
        let full = StoreError::NoSpace { path: "/var/lib/relupd/store".into(), needed: 1 };
        let status = from_control(&RequestError::from(full).into(), "n1", None);
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.metadata().get(CODE).unwrap().to_str().unwrap(), "disk-full");
        let message = status.message();
        assert!(message.contains("/var/lib/relupd/store") && message.contains("node n1"), "{message}");
    }
}
