//! Keeps an operator's identity up to date: its certificate, and the CAs that it trusts.

use super::{Remote, Session, Target, answer};
use crate::error::describe;
use crate::exit::{self, ServerError};
use crate::human;
use relupd_core::ids::Digest;
use relupd_core::{Message, bail, ensure, message};
use relupd_proto::api::v1::authority_service_client::AuthorityServiceClient;
use relupd_proto::api::v1::{self, Renewal};

/// One request to find a voter, one for the certificate, and one to confirm it.
const REQUESTS: usize = 3;

impl Session {
    /// Never fails the user's command, because the present certificate still works. Returns a warning instead.
    pub(crate) async fn refresh_identity(&mut self) -> Result<Option<Message>, ServerError> {
        let mut operators = self.operators();
        let Target::Remote(remote) = &mut self.target else { return Ok(None) };
        let caller = match answer(operators.get_caller(v1::GetCallerRequest {}).await) {
            Ok(caller) => caller,
            Err(error) if error.has_code(exit::CERTIFICATE_REFUSED) => return Err(error),
            // The command's own request reports it. Daemons before 0.3.0 lack this call.
            Err(_) => return Ok(None),
        };
        let problem = match caller.renewal() {
            Renewal::Unspecified | Renewal::Unrecorded => None,
            Renewal::Expiring => Some(format!(
                "your certificate expires {}",
                human::ago(caller.expires_at.as_ref(), human::now())
            )),
            Renewal::NewCa => {
                Some("your certificate will stop working when the cluster retires its old CA".to_owned())
            }
        };
        if !remote.identity.is_writable() {
            let count = |pem: &str| pem.matches("BEGIN CERTIFICATE").count();
            let trusts_more =
                (1..count(&remote.identity.issued.authority)).contains(&count(&caller.authorities));
            let problem =
                problem.or_else(|| trusts_more.then(|| "your identity still trusts a retired CA".to_owned()));
            let hint = "ask an admin for a new one from `relupctl operator add NAME --role ROLE`";
            return Ok(
                problem.map(|problem| message!("warning: {problem}, and it is read-only"; hint: "{hint}"))
            );
        }
        let mut refreshed = remote.identity.update(&caller.authorities, "");
        if refreshed.is_ok() && caller.renewal() != Renewal::Unspecified {
            refreshed = remote.renew(None).await;
            // The channel would redial with the old files.
            let _or_as_before = self.reconnect().await;
        }
        let failure = refreshed.err().map(|error| describe(&error));
        Ok(problem
            .zip(failure)
            .map(|(problem, failure)| failure.context(format!("warning: {problem}, and cannot be renewed"))))
    }
}

impl Remote {
    /// Fetches a certificate if one is due, and confirms it once it is stored.
    pub(crate) async fn renew(&mut self, fingerprint: Option<Digest>) -> anyhow::Result<()> {
        ensure!(
            self.identity.is_writable(),
            "the identity is read-only";
            hint: "ask an admin for a new one from `relupctl operator add NAME --role ROLE`"
        );
        let mut addresses = self.addresses.clone();
        for _ in 0..REQUESTS {
            let channel = Self { addresses: addresses.clone(), ..self.clone() }.connect(fingerprint).await?;
            let renewed = answer(
                AuthorityServiceClient::new(channel).renew_operator(v1::RenewOperatorRequest {}).await,
            )?;
            self.identity.update(&renewed.authorities, &renewed.certificate)?;
            match renewed.signers {
                signers if !signers.is_empty() => addresses = signers,
                _ if renewed.certificate.is_empty() => return Ok(()),
                _ => {}
            }
        }
        bail!("the cluster did not confirm the new certificate"; hint: "try again")
    }
}
