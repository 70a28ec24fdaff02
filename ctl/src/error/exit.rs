//! Exit codes, and the errors of daemons.

use super::{private_keys, suggestions};
use relupd_core::risk::RiskKind;
use relupd_core::{Message, message};
use relupd_proto::api::v1::{self, Phase};
use std::error::Error as _;
use std::iter::successors;
use tonic::Status;

/// The exit code of a command that returned no error. Errors exit with 1 (`main`), usage errors with 2 (clap).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Done,
    /// The rollout was refused, or no relup was generated. Nothing changed.
    Refused,
    /// The rollout or the relupd upgrade was held or rolled back.
    Halted,
    /// An audit has open findings.
    Open,
    /// At least one node failed or did not respond.
    Incomplete,
    NeedsOperator,
    /// relupctl stopped waiting while the rollout continues, or some hosts are not upgraded yet.
    InProgress,
    /// The exit code of a one-off command.
    Command(u8),
}

impl Exit {
    /// The exit code for a rollout's final phase; `None` while the rollout is in progress.
    pub(crate) const fn of_phase(phase: Phase) -> Option<Self> {
        match phase {
            Phase::Unspecified
            | Phase::Preparing
            | Phase::Rolling
            | Phase::Committing
            | Phase::Halted
            | Phase::Reverting => None,
            Phase::Completed => Some(Self::Done),
            Phase::Refused => Some(Self::Refused),
            Phase::Reverted | Phase::Held => Some(Self::Halted),
            Phase::NeedsOperator => Some(Self::NeedsOperator),
        }
    }

    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Refused | Self::Incomplete => 1,
            Self::Halted | Self::Open => 3,
            Self::NeedsOperator => 4,
            Self::InProgress => 5,
            Self::Command(code) => code,
        }
    }
}

/// The metadata key under which a daemon sends the code of an error.
const CODE_KEY: &str = "relupd-code";

/// The error code for a certificate that the daemon rejected in the TLS handshake.
pub(crate) const CERTIFICATE_REFUSED: &str = "certificate-refused";

/// rustls writes this before the name of a TLS alert.
const ALERT: &str = "received fatal alert: ";

/// An error returned by a daemon, a broken connection to it, or a refusal that relupctl makes in its place.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
#[error("{message}")]
#[diagnostic(forward(message))]
pub(crate) struct ServerError {
    /// `None` if no daemon responded.
    pub(crate) code: Option<String>,
    pub(crate) message: Message,
    /// What the request would have to accept.
    pub(crate) risks: Vec<v1::Risk>,
}

impl ServerError {
    /// A refusal for risks, with the code that a daemon gives it.
    pub(crate) fn of_risks(message: Message, risks: Vec<v1::Risk>) -> Self {
        let quorum = RiskKind::CostsQuorum.name();
        let code = if risks.iter().any(|risk| risk.name == quorum) { quorum } else { "risk" };
        Self { code: Some(code.to_owned()), message, risks }
    }

    /// Whether the connection broke. The request may still have taken effect.
    pub(crate) const fn is_lost(&self) -> bool {
        self.code.is_none()
    }

    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }

    /// Whether the same request may succeed later, or on another daemon.
    pub(crate) fn is_transient(status: &Status) -> bool {
        matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Unknown | tonic::Code::Cancelled)
            && alert(status).is_none()
    }
}

impl From<Status> for ServerError {
    fn from(status: Status) -> Self {
        let code = status.metadata().get(CODE_KEY).and_then(|code| code.to_str().ok()).map(str::to_owned);
        if code.is_some() {
            let message = Message::from_line(status.message());
            if status.code() == tonic::Code::PermissionDenied {
                suggestions::mark_refusal(&message);
            }
            let mut risks = relupd_proto::risks::of(&status);
            // A 0.6.0 daemon reports this risk only by its code.
            let quorum = RiskKind::CostsQuorum;
            if risks.is_empty() && code.as_deref() == Some(quorum.name()) {
                let (name, flags) = (quorum.name().to_owned(), quorum.flag().to_owned());
                risks.push(v1::Risk { name, text: message.line(), flags });
            }
            return Self { code, message, risks };
        }
        if let Some(alert) = alert(&status) {
            let message = refusal(&alert);
            suggestions::mark_refusal(&message);
            return Self { code: Some(CERTIFICATE_REFUSED.to_owned()), message, risks: Vec::new() };
        }
        let message = match status.code() {
            // With TLS 1.3, a client only learns after the handshake that its certificate was rejected.
            tonic::Code::Cancelled => message!(
                "the daemon closed the connection: it is stopping, or your certificate is revoked or expired";
                hint: "{}", suggestions::elsewhere("ask an admin to check `relupctl operator list`")
            ),
            // The connection broke, or something that is not relupd answered.
            code => message!("no response from the daemon ({code}): {}", status.message()),
        };
        Self { code, message, risks: Vec::new() }
    }
}

/// The TLS alert with which the daemon closed the connection, if any. HTTP/2 only exposes it as text.
fn alert(status: &Status) -> Option<String> {
    let chain = successors(status.source(), |&error| error.source());
    chain.map(ToString::to_string).find_map(|text| Some(text.split_once(ALERT)?.1.trim().to_owned()))
}

fn refusal(alert: &str) -> Message {
    let why = match alert {
        "CertificateRevoked" => {
            message!("it is revoked"; hint: "ask an admin to run `relupctl operator add NAME --role ROLE`")
        }
        "CertificateExpired" => {
            message!(
                "it is expired or not yet valid by the daemon's clock";
                hint: "an admin can replace it with `relupctl operator revoke NAME` and `relupctl operator \
                 add NAME --role ROLE`"
            )
        }
        "UnknownCA" | "HandshakeFailure" | "BadCertificate" | "DecryptError" => {
            message!(
                "it was not issued by this cluster, or its CA was retired";
                hint: "select another with --identity or --context, or copy the renewed identity again"
            )
        }
        other => return message!("the daemon aborted the TLS handshake: {other}"),
    };
    why.context("the daemon rejected your certificate")
}

/// Exits as clap does for a command line that lacks its command.
pub(crate) fn with_usage(usage: &str) -> ! {
    eprintln!("{usage}");
    std::process::exit(2)
}

/// Prints clap's error or help, and exits. clap quotes the argument that it rejects.
pub(crate) fn with_usage_error(error: &clap::Error) -> ! {
    let text = error.to_string();
    if !private_keys::is_in(&text) {
        error.exit();
    }
    eprint!("{}", private_keys::masked(&text));
    std::process::exit(error.exit_code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_as_documented() {
        let codes = [Exit::Done, Exit::Refused, Exit::Halted, Exit::NeedsOperator, Exit::InProgress];
        assert_eq!(codes.map(Exit::code), [0, 1, 3, 4, 5]);
    }

    #[test]
    fn a_halted_rollout_is_still_in_progress() {
        assert_eq!(Exit::of_phase(Phase::Halted), None);
        assert_eq!(Exit::of_phase(Phase::Reverting), None);
        assert_eq!(Exit::of_phase(Phase::Reverted), Some(Exit::Halted));
    }

    #[test]
    fn a_rejected_certificate_is_not_a_lost_connection() {
        let broken =
            |alert: &str| Status::from_error(Box::new(std::io::Error::other(format!("{ALERT}{alert}"))));
        for (alert, remedy) in [
            ("CertificateRevoked", "operator add"),
            ("CertificateExpired", "operator revoke"),
            ("HandshakeFailure", "--identity"),
            ("InternalError", "aborted the TLS handshake"),
        ] {
            assert!(!ServerError::is_transient(&broken(alert)), "{alert}");
            let error = ServerError::from(broken(alert));
            assert!(!error.is_lost() && error.message.line().contains(remedy), "{alert}: {error}");
        }
        let reset = Status::unknown("reset");
        assert!(ServerError::is_transient(&reset) && ServerError::from(reset).is_lost());
    }
}
