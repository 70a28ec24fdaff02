//! Compares the releases in the cluster: derives relups from them, and judges the relups that they ship.

use super::relup::{AppupFiles, check_appups};
use super::{NodeReleases, ReadEntry, RequestError};
use async_trait::async_trait;
use relupd_analysis::{
    Appups, Changes, DerivedRelup, Release, ReleaseDiff, Upgrade, changed_code, changes_task, is_platform,
    start_alike,
};
use relupd_core::format::Format;
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::message;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::ReleaseId;
use relupd_otp::relup::comparisons::{ComparisonError, Comparisons};
use relupd_release::ApplicationName;
use relupd_release::function::ChangedCode;
use relupd_release::info::{self, ReleaseError, ReleaseInfo};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry};
use relupd_release::rel::Application;
use relupd_release::relup::Scripts;
use relupd_release::terms::{Term, consult_one};
use relupd_release::verdict::RestartCause;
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

    /// Derives a relup with appups that are already translated, so it runs none of the releases' code.
    pub(crate) async fn derive_with(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        appups: Appups,
    ) -> Result<Derivation, RequestError> {
        self.fetch_own_modules([from, to]).await?;
        let by_appup = appups.applications.clone();
        let mut relup =
            self.compare(from, to, move |pair, read| DerivedRelup::between(pair, &appups, read)).await?;
        if self.cluster.state().format < Format::OF_0_7 {
            relup.remove_evidence();
        }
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
            RequestError::Invalid("the output of systools is not a list of instructions".into())
        })?;
        match given.keys().find(|name| !appups.applications.contains(*name)) {
            None => Ok(appups),
            Some(name) => Err(RequestError::Invalid(message!(
                "{name}.appup does not both upgrade from and downgrade to the version of {name} in {}", from.version;
                hint: "add both entries, or remove the file"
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

    /// The scripts of the releases' own relup, if it leads from one to the other.
    pub(crate) async fn scripts(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
    ) -> Result<Option<Scripts>, RequestError> {
        let relup = async |release| {
            self.inspect(self.partly_fetched(release, |_| false).await?, |manifest, mut read| {
                info::relup(manifest, &mut read)
            })
            .await
        };
        let (current, target) = (relup(from).await?, relup(to).await?);
        Ok(Scripts::between([&from.version, &to.version], [current.as_ref(), target.as_ref()]))
    }

    /// What these scripts leave out.
    pub(crate) async fn shipped(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        scripts: Scripts,
    ) -> Result<Changes, RequestError> {
        self.fetch_own_modules([from, to]).await?;
        self.compare(from, to, move |pair, read| Changes::shipped(pair, &scripts, read)).await
    }

    pub(crate) async fn diff(&self, from: &ReleaseId, to: &ReleaseId) -> Result<ReleaseDiff, RequestError> {
        self.compare(from, to, |pair, read| ReleaseDiff::between(pair, read)).await
    }

    /// Fetches all modules but those of the platform, because following calls needs the unchanged ones too.
    async fn fetch_own_modules(&self, releases: [&ReleaseId; 2]) -> Result<(), RequestError> {
        for release in releases {
            self.partly_fetched(release, is_own_module).await?;
        }
        Ok(())
    }

    /// Whether any of the tasks with these commands could do something else in `to` than in `from`.
    pub(crate) async fn changes_tasks(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        commands: Vec<Vec<String>>,
    ) -> Result<bool, RequestError> {
        self.fetch_own_modules([from, to]).await?;
        for command in commands {
            if self.compare(from, to, move |pair, read| changes_task(pair, read, &command)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn changed_code(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
    ) -> Result<ChangedCode, RequestError> {
        self.compare(from, to, |pair, read| changed_code(pair, read)).await
    }

    async fn compare<T: Send + 'static>(
        &self,
        from: &ReleaseId,
        to: &ReleaseId,
        work: impl FnOnce([Release<'_>; 2], &mut ReadEntry) -> Result<T, ReleaseError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let builds = [self.build_info(from).await, self.build_info(to).await];
        let (source, target) =
            (self.partly_fetched(from, |_| false).await?, self.partly_fetched(to, |_| false).await?);
        // Any other file is fetched when it is read, but one at a time.
        for (release, others) in [(from, target.contents()), (to, source.contents())] {
            let is_needed = |entry: &ManifestEntry| {
                let is_new =
                    matches!(&entry.kind, EntryKind::File { digest, .. } if !others.contains_key(digest));
                entry.path.as_str().starts_with("releases/")
                    || (is_new && entry.path.as_str().ends_with(".beam"))
            };
            self.partly_fetched(release, is_needed).await?;
        }
        self.inspect(target, move |target: &Manifest, read| {
            let from = Release { manifest: &source, build: &builds[0] };
            work([from, Release { manifest: target, build: &builds[1] }], read)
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

/// Gives an app's driver access to the comparisons of its releases.
pub(crate) struct AppComparisons {
    pub(crate) releases: Arc<NodeReleases>,
    pub(crate) name: ReleaseName,
}

impl AppComparisons {
    fn ids(&self, [from, to]: [&ReleaseVersion; 2]) -> Result<[ReleaseId; 2], Rejection> {
        let state = self.releases.cluster.state();
        Ok([state.release(&self.name, from)?.id.clone(), state.release(&self.name, to)?.id.clone()])
    }
}

impl fmt::Debug for AppComparisons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppComparisons").field("name", &self.name).finish_non_exhaustive()
    }
}

#[async_trait]
impl Comparisons for AppComparisons {
    async fn derived(&self, versions: [&ReleaseVersion; 2]) -> Result<Option<Upgrade>, ComparisonError> {
        let Ok([from, to]) = self.ids(versions) else { return Ok(None) };
        Ok(self.releases.derived(&from, &to).await?)
    }

    async fn start_alike(&self, versions: [&ReleaseVersion; 2]) -> bool {
        let Ok([from, to]) = self.ids(versions) else { return false };
        let store = &self.releases.store;
        match (store.manifest(from.manifest).await, store.manifest(to.manifest).await) {
            (Ok(from), Ok(to)) => start_alike([&from, &to]),
            _ => false,
        }
    }

    async fn shipped(
        &self,
        versions: [&ReleaseVersion; 2],
        scripts: &Scripts,
    ) -> Result<Changes, ComparisonError> {
        let [from, to] = self.ids(versions)?;
        let mut changes = self.releases.shipped(&from, &to, scripts.clone()).await?;
        // The warning is about a configuration that no VM has started with yet.
        if self.releases.cluster.state().has_booted(&to) {
            changes.warnings.retain(|warning| !matches!(warning.cause, RestartCause::Configuration { .. }));
        }
        Ok(changes)
    }
}
