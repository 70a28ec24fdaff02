//! Derives relups from the releases in the cluster, and checks the relups that releases contain.

use super::relup::{AppupFiles, check_appups};
use super::{NodeReleases, ReadEntry, RequestError};
use async_trait::async_trait;
use relupd_core::format::Change;
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::state::release::ReleaseId;
use relupd_otp::derived::analyses::{Analyses, AnalysisError};
use relupd_release::ApplicationName;
use relupd_release::derive::{
    Appups, Changes, DerivedRelup, Omissions, Release, Upgrade, changed_modules, is_platform,
    missed_until_boot,
};
use relupd_release::diff::ReleaseDiff;
use relupd_release::info::{ReleaseError, ReleaseInfo};
use relupd_release::manifest::{Manifest, ManifestEntry};
use relupd_release::rel::Application;
use relupd_release::relup::RelupScript;
use relupd_release::terms::{Term, consult_one};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// Prints `{Applications, Up, Down}`: the applications whose appup covers both directions, and their low-level
/// instructions. `systools:make_relup/4` cannot be used, because it skips an application whose version is unchanged. For
/// such an application, only an entry for exactly that version counts, and not a pattern that was meant for older ones.
const TRANSLATE_APPUPS: &str = r#"
    [Sasl, To, From] = init:get_plain_arguments(),
    true = code:add_patha(Sasl),
    io:setopts([{encoding, unicode}]),
    Fail = fun(Module, Error) -> io:put_chars(Module:format_error(Error)), halt(1) end,
    Lib = fun(Rel) -> filename:join(filename:dirname(filename:dirname(filename:dirname(Rel))), "lib") end,
    Read = fun(Rel) ->
        case systools_make:get_release(Rel, filelib:wildcard(filename:join([Lib(Rel), "*", "ebin"]))) of
            {ok, _, Applications, _} -> Applications;
            {error, Module, Error} -> Fail(Module, Error)
        end
    end,
    {New, Old} = {Read(To), Read(From)},
    Find = fun(Same, Same, Entries) -> [Found || {Version, Found} <- Entries, Version =:= Same];
              (Version, _, Entries) -> [Found || {ok, Found} <- [systools_relup:appup_search_for_version(Version, Entries)]]
           end,
    Scripts = [{Name, Up, Down}
               || {{Name, After}, _} <- New, {{OldName, Before}, _} <- Old, OldName =:= Name,
                  Path <- [filename:join([Lib(To), lists:concat([Name, "-", After]), "ebin", lists:concat([Name, ".appup"])])],
                  {ok, [{Version, Ups, Downs} | _]} <- [file:consult(Path)], Version =:= After,
                  [Up | _] <- [Find(Before, After, Ups)], [Down | _] <- [Find(Before, After, Downs)]],
    Translate = fun(_, [], _, _) -> [];
                   (Mode, Instructions, Target, Source) ->
        case systools_rc:translate_scripts(Mode, Instructions, [A || {_, A} <- Target], [A || {_, A} <- Source]) of
            {ok, Script} -> Script;
            {error, Module, Error} -> Fail(Module, Error)
        end
    end,
    {Names, UpScripts, DownScripts} = lists:unzip3(Scripts),
    io:format("~tp.~n", [{Names, Translate(up, UpScripts, New, Old), Translate(dn, DownScripts, Old, New)}]),
    halt(0)."#;

pub(crate) struct Derivation {
    pub(crate) relup: DerivedRelup,
    /// The applications whose instructions come from an appup.
    pub(crate) by_appup: BTreeSet<ApplicationName>,
}

impl NodeReleases {
    /// Derives a relup, and stores nothing. `given` are appups from outside the release.
    pub(crate) async fn derive(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        given: &AppupFiles,
    ) -> Result<Derivation, RequestError> {
        let appups = self.translate_appups(from, to, given).await?;
        self.derive_with(from, to, appups).await
    }

    /// Runs none of the releases' code.
    pub(crate) async fn derive_with(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        appups: Appups,
    ) -> Result<Derivation, RequestError> {
        // Following calls needs the unchanged modules too.
        for release in [from, to] {
            self.partly_fetched(release, is_own_module).await?;
        }
        let by_appup = appups.applications.clone();
        let relup =
            self.compare(from, to, move |pair, read| DerivedRelup::between(pair, &appups, read)).await?;
        Ok(Derivation { relup, by_appup })
    }

    async fn translate_appups(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        given: &AppupFiles,
    ) -> Result<Appups, RequestError> {
        let (source, target) =
            (self.partly_fetched(from, |_| false).await?, self.partly_fetched(to, |_| false).await?);
        let (before, after) = (self.info(&source).await?, self.info(&target).await?);
        check_appups(&target, &after.applications, given)?;
        let has_appup =
            |one: &Application| target.entry(&format!("lib/{one}/ebin/{}.appup", one.name)).is_some();
        let is_shipped =
            after.applications.iter().any(|one| !is_platform(one.name.as_str()) && has_appup(one));
        // Otherwise the upgrade is a restart, whatever the appups say.
        let may_be_hot = after.has_sasl && before.erts == after.erts && platform(&before) == platform(&after);
        if !may_be_hot || (given.is_empty() && !is_shipped) {
            return Ok(Appups::default());
        }
        let (source, target) = (self.fetched(from).await?, self.fetched(to).await?);
        let printed = self.systools(TRANSLATE_APPUPS, &[source], &target, given).await?;
        let appups = parse_appups(&printed).ok_or_else(|| {
            RequestError::Invalid("the output of systools is not a list of instructions".to_owned())
        })?;
        match given.keys().find(|name| !appups.applications.contains(*name)) {
            None => Ok(appups),
            Some(name) => Err(RequestError::Invalid(format!(
                "{name}.appup does not both upgrade from and downgrade to the version of {name} in {}; hint: add both \
                 entries, or remove the file",
                from.version
            ))),
        }
    }

    /// The stored upgrade from one release to the other, if a relup was derived for them.
    pub(crate) async fn derived(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
    ) -> Result<Option<Upgrade>, RequestError> {
        let stored = self.cluster.state().derived_relup(&to.name, &from.version, &to.version);
        let Some((manifest, direction)) = stored else { return Ok(None) };
        Ok(Some(self.attachment::<DerivedRelup>(to, manifest).await?.into_upgrade(direction)))
    }

    /// What a script of the releases' own relup leaves out.
    pub(crate) async fn omissions(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        script: RelupScript,
    ) -> Result<Omissions, RequestError> {
        self.compare(from, to, move |pair, read| Omissions::of(pair, &script, read)).await
    }

    /// What such a script leaves until the next boot.
    pub(crate) async fn missed_until_boot(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        script: RelupScript,
    ) -> Result<Vec<String>, RequestError> {
        for release in [from, to] {
            self.partly_fetched(release, is_own_module).await?;
        }
        self.compare(from, to, move |pair, read| missed_until_boot(pair, &script, read)).await
    }

    pub(crate) async fn changed_modules(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
    ) -> Result<BTreeSet<String>, RequestError> {
        self.compare(from, to, |pair, read| changed_modules(pair, read)).await
    }

    async fn compare<T: Send + 'static>(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        work: impl FnOnce([Release<'_>; 2], &mut ReadEntry) -> Result<T, ReleaseError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let builds = [self.build_info(from).await, self.build_info(to).await];
        let (source, target) = self.read_to_compare(from, to).await?;
        self.inspect(target, move |target: &Manifest, read| {
            work(
                [
                    Release { manifest: &source, build: &builds[0] },
                    Release { manifest: target, build: &builds[1] },
                ],
                read,
            )
        })
        .await
    }
}

fn platform(info: &ReleaseInfo) -> BTreeSet<&Application> {
    info.applications.iter().filter(|one| is_platform(one.name.as_str())).collect()
}

fn is_own_module(entry: &ManifestEntry) -> bool {
    let library = entry.path.as_str().strip_prefix("lib/").and_then(|path| path.split_once('-'));
    entry.path.as_str().ends_with(".beam") && library.is_none_or(|(name, _)| !is_platform(name))
}

fn parse_appups(printed: &str) -> Option<Appups> {
    let term = consult_one(printed.as_bytes()).ok()?;
    let [names, up, down] = term.as_tuple()? else { return None };
    let name = |name: &Term| name.as_atom()?.parse().ok();
    Some(Appups {
        applications: names.as_list()?.iter().map(name).collect::<Option<_>>()?,
        up: up.as_list()?.to_vec(),
        down: down.as_list()?.to_vec(),
    })
}

/// Gives an app's driver access to the analyses of its releases.
pub(crate) struct ReleaseAnalyses {
    pub(crate) releases: Arc<NodeReleases>,
    pub(crate) name: ReleaseName,
}

impl ReleaseAnalyses {
    /// `None` if one of them is not in the catalog, or if the cluster does not derive relups yet.
    fn pair(&self, from: &ReleaseVersion, to: &ReleaseVersion) -> Option<[ReleaseId; 2]> {
        let state = self.releases.cluster.state();
        let id = |version| Some(state.release(&self.name, version).ok()?.id.clone());
        Some([id(from)?, id(to)?]).filter(|_| state.format.has(Change::DerivedRelups))
    }
}

impl fmt::Debug for ReleaseAnalyses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReleaseAnalyses").field("name", &self.name).finish_non_exhaustive()
    }
}

#[async_trait]
impl Analyses for ReleaseAnalyses {
    async fn derived(
        &self,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Upgrade>, AnalysisError> {
        let Some([from, to]) = self.pair(from, to) else { return Ok(None) };
        Ok(self.releases.derived(&from, &to).await?)
    }

    async fn shapes(&self, from: &ReleaseVersion, to: &ReleaseVersion) -> Result<Changes, AnalysisError> {
        let Some([from, to]) = self.pair(from, to) else { return Ok(Changes::default()) };
        let ReleaseDiff { script: Some(script), .. } = self.releases.diff(&from, &to).await? else {
            return Ok(Changes::default());
        };
        let Omissions { shapes, conversions, .. } = self.releases.omissions(&from, &to, script).await?;
        Ok(Changes { shapes, conversions, ..Changes::default() })
    }
}
