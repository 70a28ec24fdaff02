//! Keeps an operator's identity up to date: its certificate, and the CAs that it trusts.

use super::{Remote, Session, Target, answer, version};
use crate::error::describe;
use crate::error::exit::{self, ServerError};
use crate::error::suggestions::elsewhere;
use crate::output::human;
use anyhow::Context as _;
use jiff::Timestamp;
use relupd_core::ids::Digest;
use relupd_core::{Message, bail, ensure, message};
use relupd_proto::api::v1::authority_service_client::AuthorityServiceClient;
use relupd_proto::api::v1::{self, Renewal};
use relupd_sys::clock::wall;
use x509_parser::pem::parse_x509_pem;

/// The most requests that a renewal takes: one to find a voter, one for the certificate, and one to confirm it.
const REQUESTS: usize = 3;

impl Session {
    /// Updates the identity and the context from the daemon, and records its version. A failure is returned as a warning,
    /// because the present certificate still works.
    pub(crate) async fn refresh_identity(&mut self) -> Result<Option<Message>, ServerError> {
        let mut operators = self.operators();
        let Target::Remote(remote) = &mut self.target else { return Ok(None) };
        let result = operators.get_caller(v1::GetCallerRequest {}).await;
        self.daemon_version = version::sent_with(&result);
        let caller = match answer(result) {
            Ok(caller) => caller,
            Err(error) if error.has_code(exit::CERTIFICATE_REFUSED) => return Err(error),
            // The command's own request reports it.
            Err(_) => return Ok(None),
        };
        remote.follow(&caller.routes, self.format);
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
            let hint = remote.how_to_renew();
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
        let context = match problem {
            Some(problem) => format!("warning: {problem}, and cannot be renewed"),
            None => "warning: cannot update your identity".to_owned(),
        };
        Ok(refreshed.err().map(|error| describe(&error).context(context)))
    }
}

impl Remote {
    fn how_to_renew(&self) -> String {
        let name = &self.identity.issued.profile.name;
        elsewhere(&format!("ask an admin for a new one from `relupctl operator renew {name} --print`"))
            .to_owned()
    }

    /// Fetches a certificate if one is due, and confirms it once it is stored.
    pub(crate) async fn renew(&mut self, fingerprint: Option<Digest>) -> anyhow::Result<()> {
        ensure!(
            self.identity.is_writable(),
            "the identity is read-only";
            hint: "{}", self.how_to_renew()
        );
        let mut addresses = self.addresses.clone();
        for _ in 0..REQUESTS {
            let channel =
                Self { addresses: addresses.clone(), ..self.clone() }.connect(fingerprint).await?.calls;
            let renewed = answer(
                AuthorityServiceClient::new(channel).renew_operator(v1::RenewOperatorRequest {}).await,
            )?;
            check_dates(&renewed.certificate, wall())?;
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

/// Fails if the certificate is not valid yet, so the old one stays. Nodes would refuse it if its signer's clock is ahead.
fn check_dates(certificate: &str, now: Timestamp) -> anyhow::Result<()> {
    if certificate.is_empty() {
        return Ok(());
    }
    let unreadable = "cannot parse the new certificate";
    let (_, pem) = parse_x509_pem(certificate.as_bytes()).context(unreadable)?;
    let from =
        Timestamp::from_second(pem.parse_x509().context(unreadable)?.validity().not_before.timestamp())?;
    ensure!(
        from <= now,
        "the new certificate is not valid until {from}";
        hint: "compare `date` on this machine and on the hosts"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    #[test]
    fn refuses_a_certificate_that_is_not_valid_yet() {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(2030, 1, 2);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        let check = |now: &str| check_dates(&certificate, now.parse().unwrap());
        let refusal = check("2030-01-01T00:00:00Z").unwrap_err().to_string();
        assert!(refusal.contains("not valid until 2030-01-02"), "{refusal}");
        check("2030-01-02T00:00:00Z").unwrap();
    }
}
