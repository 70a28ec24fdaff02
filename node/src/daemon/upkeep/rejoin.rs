//! Gets this node a certificate when its peers no longer accept the one it has.

use super::identity::{OwnIdentity, is_postdated, is_recorded};
use crate::cluster::Cluster;
use crate::cluster::signer::CertificateSigner;
use crate::daemon::addresses::PeerAddresses;
use relupd_core::ids::Digest;
use relupd_core::{AnyError, Message, chain, message};
use relupd_net::identity::{NodeIdentity, PeerIdentity, Validity, certificate_digest};
use relupd_net::transport::Binding;
use relupd_net::transport::join::{JoinFailure, Seeds, rejoin};
use relupd_sys::clock::wall;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);

/// A daemon that has just started is still replaying its log, and so are the others after a power cut.
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// Who wants the certificate replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestedBy {
    Daemon,
    /// Only a person can tell that the clock is right if the node also joined while it was ahead.
    Operator,
}

#[derive(Clone)]
pub(crate) struct Rejoiner {
    pub(crate) cluster: Cluster,
    pub(crate) signer: CertificateSigner,
    pub(crate) identity: Arc<OwnIdentity>,
    pub(crate) addresses: PeerAddresses,
    pub(crate) binding: Binding,
}

impl Rejoiner {
    /// Rejoins whenever the certificate has expired. This needs no approval, since the node proves the same key as before.
    pub(crate) async fn run(self) {
        let (mut logged, mut pause) = (None, FIRST_PAUSE);
        loop {
            let needs_one = self.is_out_of_time().await || self.may_be_locked_out();
            let failure = if needs_one {
                self.rejoin(None, RequestedBy::Daemon).await.err().map(|error| chain(&*error))
            } else {
                None
            };
            if failure.is_some() && failure != logged {
                tracing::warn!(error = failure, "cannot replace this node's invalid certificate yet");
            }
            pause = if failure.is_some() { INTERVAL.min(2 * pause) } else { INTERVAL };
            logged = failure;
            tokio::time::sleep(pause).await;
        }
    }

    /// Whether the dates of the certificate are a reason to replace it, even if this node is still connected.
    pub(crate) async fn has_wrong_dates(&self, by: RequestedBy) -> bool {
        let (validity, now) = (self.identity.credentials.validity(), wall());
        (by == RequestedBy::Operator && now < validity.from)
            || is_postdated(validity, &self.cluster.state(), self.cluster.me(), now)
            || self.is_out_of_time().await
    }

    /// A certificate that is not valid yet counts only if this node signed it while its clock was wrong.
    async fn is_out_of_time(&self) -> bool {
        let (validity, now) = (self.identity.credentials.validity(), wall());
        now > validity.until
            || (now < validity.from && !is_recorded(&self.identity.get().await, &self.cluster.state()))
    }

    /// A leader whose clock was ahead may have recorded a certificate that no peer accepts yet. If this node's clock is
    /// behind instead, its certificate works, and it knows a leader.
    fn may_be_locked_out(&self) -> bool {
        wall() < self.identity.credentials.validity().from && self.cluster.leader().is_none()
    }

    pub(crate) async fn trusts_only(&self, fingerprint: Digest) -> bool {
        self.identity.get().await.ca_certificates.iter().all(|ca| certificate_digest(ca) == fingerprint)
    }

    /// With a fingerprint, only that CA can vouch for the voter. Without one, the CAs that this node trusts can.
    pub(crate) async fn rejoin(&self, fingerprint: Option<Digest>, by: RequestedBy) -> Result<(), AnyError> {
        let (identity, state) = (self.identity.get().await, self.cluster.state());
        // An earlier state would have an earlier CA.
        let can_sign = self.signer.can_sign(&state) && state.authority.epoch >= identity.epoch;
        let renewed = if fingerprint.is_none() && can_sign && self.has_wrong_dates(by).await {
            // If all certificates have wrong dates, no other voter can be authenticated.
            let issued = self.signer.sign_node(&state, identity.node, &identity.key.signing_request()?)?;
            identity.renewed(identity.key.clone(), issued.der.into())?
        } else {
            self.ask_voters(&identity, fingerprint).await?
        };
        let is_early = |validity: Validity| wall() < validity.from;
        let (_, validity) = PeerIdentity::from_certificate(&renewed.certificate)?;
        // Storing it would solve nothing, and the next attempt would store another.
        if fingerprint.is_none() && is_early(self.identity.credentials.validity()) && is_early(validity) {
            let reason = "the new certificate is not valid yet, according to this host's clock";
            return Err(message!("{reason}"; hint: "compare `date` on the hosts").into());
        }
        // The stored identity may have gained keys in the meantime.
        let NodeIdentity { key, certificate, ca_certificates, epoch, .. } = renewed;
        let mut refusal = None;
        let replace = |now: &NodeIdentity| match now.renewed(key, certificate) {
            Ok(next) => Some(NodeIdentity { ca_certificates, epoch, ..next }),
            Err(error) => {
                refusal = Some(error);
                None
            }
        };
        self.identity.update(replace).await?;
        if let Some(error) = refusal {
            return Err(error.into());
        }
        self.identity.follow(&state).await;
        Ok(())
    }

    async fn ask_voters(
        &self,
        identity: &NodeIdentity,
        fingerprint: Option<Digest>,
    ) -> Result<NodeIdentity, Message> {
        let (state, known) = (self.cluster.state(), self.addresses.peer_list().borrow().clone());
        let mut others: Vec<_> = known.iter().filter(|(node, _)| **node != identity.node).collect();
        // The voters may have changed since, so the other nodes are asked too.
        others.sort_by_key(|(node, _)| !state.authority.sealed_keys.contains_key(node));
        let trusted = || identity.ca_certificates.iter().map(|ca| certificate_digest(ca)).collect();
        let seeds = Seeds {
            cluster: identity.cluster,
            ca_digests: fingerprint.map_or_else(trusted, |fingerprint| vec![fingerprint]),
            addresses: others.into_iter().map(|(_, address)| *address).collect(),
        };
        let no_voter = |why: &str| {
            message!(
                "no voter has issued a certificate: {why}";
                hint: "start relupd on the voters, and compare `date` on the hosts. If the CA was \
                       replaced, pass --ca with the fingerprint from `relupctl cluster ca`"
            )
        };
        rejoin(identity, &seeds, &self.binding).await.map_err(|failure| match failure {
            JoinFailure::NoSeed(_) if seeds.addresses.is_empty() => no_voter("this host knows no other node"),
            JoinFailure::NoSeed(reasons) => no_voter(&reasons),
            other => Message::of(&other),
        })
    }
}
