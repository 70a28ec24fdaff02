//! Finds the relup between two releases: a derived one, or else the one that they ship.

pub mod comparisons;
mod placed;

use crate::error::{Result, from_link};
use crate::link::LinkError;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_analysis::Upgrade;
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::{Message, message};
use relupd_host::files::blocking;
use relupd_release::relup::Scripts;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct Relups {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
}

impl Relups {
    /// The modules that have old code after a hot upgrade between these versions.
    pub(crate) async fn replaced_modules(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<BTreeSet<String>> {
        if let Some(Upgrade { changes, .. }) = self.derived(from, to).await? {
            let loaded = changes.loads.into_iter().map(|load| load.module);
            return Ok(loaded.chain(changes.removes).chain(changes.by_appup).collect());
        }
        Ok(self.placed_relup(what, [from, to]).await?.map(|scripts| scripts.replaced()).unwrap_or_default())
    }

    /// The upgrade between these versions, if a relup was derived for them.
    pub(crate) async fn derived(
        &self,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Upgrade>> {
        let Some(comparisons) = &self.settings.comparisons else { return Ok(None) };
        let unreadable =
            |why: Message| DriverError::NeedsRestart { reason: why.context("cannot read the derived relup") };
        comparisons.derived([from, to]).await.map_err(|error| unreadable(Message::of(&*error)))
    }

    /// The relup that the releases contain, unless a derived one takes its place. `None` also if it is unusable,
    /// which [`Self::expect_relup`] reports before an installation.
    pub(crate) async fn relup_between(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Scripts>> {
        if self.derived(from, to).await?.is_some() {
            return Ok(None);
        }
        Ok(self.placed_relup(what, [from, to]).await?.ok())
    }

    pub(crate) async fn placed_relup(
        &self,
        what: &'static str,
        versions: [&ReleaseVersion; 2],
    ) -> Result<Result<Scripts, Message>> {
        let (layout, registered, versions) =
            (self.root.layout.clone(), self.root.registered(what).await?, versions.map(Clone::clone));
        blocking(what, move || placed::read(&layout, &registered, versions.each_ref())).await
    }

    /// Checks the relup file directly, because OTP also accepts a missing relup. It then reports the target as the
    /// version to upgrade from, just as it does for every relup down.
    pub(crate) async fn expect_relup(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<()> {
        let reason = match self.placed_relup(what, [from, to]).await? {
            Err(problem) => problem,
            Ok(_) => match self.vm.check_install(to.as_str()).await {
                Ok(named) if named == from.as_str() || named == to.as_str() => return Ok(()),
                Ok(other) => message!("the release handler would upgrade from {other} instead of {from}"),
                Err(LinkError::Failed(reason, _)) => reason.into(),
                Err(error) => return Err(from_link(what, error)),
            },
        };
        let remedy = "build the release with a relup for this upgrade, or upgrade by restart";
        Err(DriverError::refused(what, reason, remedy))
    }
}
