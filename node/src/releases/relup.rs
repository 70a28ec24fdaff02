//! Generates a relup between releases stored in the cluster. Runs OTP's `systools:make_relup/4` in a scratch directory
//! with the target release's runtime system, so the appups' author needs neither the old release nor the same OTP.

use super::{NodeReleases, RequestError};
use crate::cluster::node_variables;
use bytes::Bytes;
use relupd_analysis::{ChangeKind, ReleaseDiff};
use relupd_core::spec::{ServiceKind, resolve};
use relupd_core::state::app::App;
use relupd_core::state::release::{MadeFrom, ReleaseId, ReleaseRecord};
use relupd_core::{Message, message};
use relupd_host::service::systemd::SystemdService;
use relupd_host::service::{Service as _, job};
use relupd_otp::helper::Helper;
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, Mode};
use relupd_release::relup::{Instruction, Relup};
use relupd_release::terms::{Term, consult_one, to_file};
use relupd_release::{ApplicationName, ApplicationVersion, Digest, appup};
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// systools takes half a second on a slow disk.
const SYSTOOLS_TIMEOUT: Duration = Duration::from_secs(300);

/// Takes the directory of sasl, then the `.rel` files without their extension, the target first.
const MAKE_RELUP: &str = r#"
    [Sasl, To | From] = init:get_plain_arguments(),
    true = code:add_patha(Sasl),
    io:setopts([{encoding, unicode}]),
    Up = fun filename:dirname/1,
    Libraries = fun(Rel) -> filename:join([Up(Up(Up(Rel))), "lib", "*", "ebin"]) end,
    Path = {path, [Libraries(Rel) || Rel <- [To | From]]},
    case systools:make_relup(To, From, From, [silent, noexec, Path]) of
        {ok, Relup, _, _} -> io:format("~tp.~n", [Relup]), halt(0);
        {error, Module, Error} -> io:put_chars(Module:format_error(Error)), halt(1)
    end."#;

/// Appup files by application.
pub(crate) type AppupFiles = BTreeMap<ApplicationName, Vec<u8>>;

pub(crate) enum MadeRelup {
    /// The record of the release with the new relup. It is not registered yet.
    Made(Box<ReleaseRecord>),
    /// No relup was generated, because these applications have no appup.
    Missing(Vec<MissingAppup>),
}

/// An application whose version changes but that has no appup.
pub(crate) struct MissingAppup {
    pub(crate) application: ApplicationName,
    pub(crate) from: ApplicationVersion,
    pub(crate) to: ApplicationVersion,
    /// An appup to start from.
    pub(crate) template: String,
}

impl NodeReleases {
    /// Generates a relup from the versions in `from` to `present`. Does not register it.
    pub(crate) async fn make_relup(
        &self,
        from: &[ReleaseId],
        present: &ReleaseRecord,
        appups: BTreeMap<ApplicationName, Vec<u8>>,
        who: &str,
    ) -> Result<MadeRelup, RequestError> {
        let to = &present.id;
        let target = self.fetched(to).await?;
        let mut sources = Vec::new();
        let mut missing = Vec::new();
        for id in from {
            let diff = self.diff(id, to).await?;
            refuse_restart(&diff)?;
            missing.extend(missing_appups(&diff, &target, &appups));
            sources.push(self.fetched(id).await?);
        }
        if let Some(labelled) = sources.iter().chain([&target]).find(|one| one.label().is_some()) {
            let (version, built_as) = (labelled.version(), labelled.built_as());
            return Err(RequestError::Invalid(message!(
                "{version} was built as {built_as}, so systools cannot make a relup for it";
                hint: "build it with a new version, or add --derive, which also uses appups"
            )));
        }
        check_appups(&target, &self.info(&target).await?.applications, &appups)?;
        if !missing.is_empty() {
            return Ok(MadeRelup::Missing(missing));
        }
        let made = self.systools(MAKE_RELUP, &sources, &target, &appups).await?;
        let versions: Vec<&str> = from.iter().map(|id| id.version.as_str()).collect();
        let relup = self.merged(&target, &made, &versions).await?;
        let record = self.with_relup(&target, relup, from, present, who).await?;
        Ok(MadeRelup::Made(Box::new(record)))
    }

    /// Evaluates `program` with the target's runtime system and sasl, and returns its output.
    pub(super) async fn systools(
        &self,
        program: &str,
        sources: &[Manifest],
        target: &Manifest,
        appups: &AppupFiles,
    ) -> Result<String, RequestError> {
        let _permit = self.relups.acquire().await;
        let workplace = self.workplace(sources, target)?;
        // A cancelled call may have left its tree behind.
        remove_scratch(&workplace.scratch).await;
        let printed = self.run_systools(program, &workplace, sources, target, appups).await;
        remove_scratch(&workplace.scratch).await;
        printed
    }

    /// Chooses where systools runs, and as which user. Under systemd the daemon never executes a release's code itself,
    /// so it uses the user of an app that may run all of these releases.
    fn workplace(&self, sources: &[Manifest], target: &Manifest) -> Result<Workplace, RequestError> {
        if !self.is_unit {
            return Ok(Workplace { scratch: self.settings.run_dir.join("relup"), service: None });
        }
        let state = self.cluster.state();
        let me = self.cluster.me();
        let release = target.name();
        let may_run = |app: &App, manifest: &Manifest| {
            state.release(release, manifest.version()).is_ok_and(|record| record.is_for(app.name()))
        };
        let of_release = |app: &&App| {
            app.spec.release == *release
                && app.instances.contains_key(&me)
                && sources.iter().chain([target]).all(|manifest| may_run(app, manifest))
        };
        let here = state.apps.values().filter(of_release).find_map(|app| {
            let spec = self.settings.complete(&app.spec).ok()?;
            let ServiceKind::Systemd { unit } = &spec.service else { return None };
            Some((resolve(&spec, &node_variables(&self.settings, &state, me)).ok()?, unit.clone()))
        });
        let (app, unit) = here.ok_or_else(|| {
            RequestError::Unavailable(message!(
                "no app on this node uses release {release}, and relupd never runs a release's code as its own user";
                hint: "run the command on a node that has the app"
            ))
        })?;
        let service = SystemdService::new(self.bus.clone(), unit, app.name, &self.settings.run_dir);
        Ok(Workplace { scratch: app.root.join("versions/.relup"), service: Some(service) })
    }

    async fn run_systools(
        &self,
        program: &str,
        workplace: &Workplace,
        sources: &[Manifest],
        target: &Manifest,
        appups: &AppupFiles,
    ) -> Result<String, RequestError> {
        let info = self.info(target).await?;
        let sasl = info.applications.iter().find(|application| application.name.as_str() == "sasl");
        let sasl = sasl.ok_or_else(|| {
            RequestError::Invalid(message!(
                "{} {} does not contain sasl, which hot upgrades need", target.name(), target.version();
                hint: "add it to the release's applications"
            ))
        })?;
        let scratch = &workplace.scratch;
        tokio::fs::create_dir_all(scratch).await.map_err(|source| internal(scratch, source))?;
        make_readable(scratch, 0o755).await?;
        let tree = scratch.join("to");
        let mut rels = vec![self.partial_tree(target, &tree, true).await?];
        for (number, source) in sources.iter().enumerate() {
            rels.push(self.partial_tree(source, &scratch.join(format!("from-{number}")), false).await?);
        }
        for application in &info.applications {
            if let Some(content) = appups.get(&application.name) {
                let path = tree.join(format!("lib/{application}/ebin/{}.appup", application.name));
                tokio::fs::write(&path, content).await.map_err(|source| internal(&path, source))?;
                make_readable(&path, 0o644).await?;
            }
        }
        let release = tree.join("releases").join(target.version().as_str());
        let helper = Helper {
            boot: relupd_otp::helper::clean_boot(&release),
            root: tree.clone(),
            erts: info.erts.to_string(),
            user: nobody(),
            environment: BTreeMap::new(),
        };
        let mut arguments: Vec<OsString> = vec![tree.join(format!("lib/{sasl}/ebin")).into()];
        arguments.extend(rels.into_iter().map(OsString::from));
        let job = helper.eval(program, &arguments);
        let made = match &workplace.service {
            Some(service) => service.job(job, SYSTOOLS_TIMEOUT).await,
            None => job::run_here(job, SYSTOOLS_TIMEOUT).await,
        };
        made.map_err(|error| {
            let why = Message::of(&error).context("systools cannot generate the relup");
            let hint = format!(
                "give the user `nobody` execute permission on every directory above {}",
                tree.display()
            );
            let is_denied = nobody().is_some() && why.text.contains("Permission denied");
            RequestError::Invalid(if is_denied { why.with_hint(hint) } else { why })
        })
    }

    /// Stages the files that `systools` reads from a release, plus its runtime system if `runs` is set. Returns the
    /// path of the `.rel` file without its extension.
    async fn partial_tree(
        &self,
        manifest: &Manifest,
        tree: &Path,
        runs: bool,
    ) -> Result<PathBuf, RequestError> {
        let wanted =
            |entry: &&ManifestEntry| is_wanted(entry.path.as_str(), runs) || manifest.label() == Some(entry);
        let entries: Vec<ManifestEntry> = manifest.entries().iter().filter(wanted).cloned().collect();
        let part = Manifest::new(manifest.name().clone(), manifest.version().clone(), entries)
            .map_err(RequestError::invalid)?;
        let built = self.store().materialize(Arc::new(part), tree.to_owned()).await;
        built.map_err(|error| RequestError::Unavailable(Message::of(&error)))?;
        Ok(tree.join("releases").join(manifest.version().as_str()).join(manifest.name().as_str()))
    }

    /// Merges the new relup with the existing relup's scripts for other versions.
    async fn merged(&self, target: &Manifest, made: &str, versions: &[&str]) -> Result<String, RequestError> {
        let earlier = self.content_of(target, &relup_path(target)).await?;
        let text = merge(made, earlier.as_deref(), versions)
            .ok_or_else(|| RequestError::Invalid("the output of systools is not a relup".into()))?;
        let relup = Relup::parse(text.as_bytes()).map_err(RequestError::invalid)?;
        match fault(&relup, target, versions) {
            None => Ok(text),
            Some(reason) => {
                Err(RequestError::Invalid(message!("systools generated an unusable relup: {reason}")))
            }
        }
    }

    /// Stores a new manifest for the same version with the relup replaced, and returns its record.
    async fn with_relup(
        &self,
        target: &Manifest,
        relup: String,
        from: &[ReleaseId],
        present: &ReleaseRecord,
        who: &str,
    ) -> Result<ReleaseRecord, RequestError> {
        let path = relup_path(target);
        let content = Bytes::from(relup);
        let digest = Digest::of(&content);
        let kind = EntryKind::File { mode: Mode::from_bits(0o644), size: content.len() as u64, digest };
        self.put(digest, content).await?;
        let others = target.entries().iter().filter(|entry| entry.path.as_str() != path).cloned();
        let path = path.parse().map_err(RequestError::invalid)?;
        let entries = others.chain([ManifestEntry { path, kind }]).collect();
        let manifest = Manifest::new(target.name().clone(), target.version().clone(), entries)
            .map_err(RequestError::invalid)?;
        let mut record = self.seal(&manifest, who).await?;
        record.origin.clone_from(&present.origin);
        let earlier = present.made_from.iter().flat_map(|made| made.versions.iter().cloned());
        record.made_from = Some(Box::new(MadeFrom {
            replaces: present.id.manifest,
            pushed: present.pushed_manifest(),
            versions: earlier.chain(from.iter().map(|id| id.version.clone())).collect(),
        }));
        Ok(record)
    }
}

struct Workplace {
    scratch: PathBuf,
    /// Runs systools as an app's user; `None` if the daemon runs it itself.
    service: Option<SystemdService>,
}

/// A release's code never runs as root, because it comes from operators, who do not have root access.
fn nobody() -> Option<(u32, u32)> {
    const NOBODY: u32 = 65534;
    rustix::process::geteuid().is_root().then_some((NOBODY, NOBODY))
}

/// Makes a file readable by the systools user regardless of the daemon's umask. The scratch directory has no secrets.
async fn make_readable(path: &Path, mode: u32) -> Result<(), RequestError> {
    let set = tokio::fs::set_permissions(path, Permissions::from_mode(mode)).await;
    set.map_err(|source| internal(path, source))
}

fn internal(path: &Path, source: std::io::Error) -> RequestError {
    RequestError::internal(&format!("use the scratch directory {}", path.display()), &source)
}

fn relup_path(manifest: &Manifest) -> String {
    format!("releases/{}/relup", manifest.version())
}

/// Selects the `.app`, `.appup` and `.rel` files. For the release that runs systools, also selects the runtime system
/// and the applications that it boots.
fn is_wanted(path: &str, runs: bool) -> bool {
    let is_description = path.ends_with(".app") || path.ends_with(".appup") || path.ends_with(".rel");
    // Mix's clean boot file also starts Elixir.
    let boots = ["lib/kernel-", "lib/stdlib-", "lib/sasl-", "lib/compiler-", "lib/elixir-"];
    let is_runtime = path.starts_with("erts-") || path.ends_with(".boot");
    is_description || (runs && (is_runtime || boots.iter().any(|start| path.starts_with(start))))
}

fn refuse_restart(diff: &ReleaseDiff) -> Result<(), RequestError> {
    match &diff.erts {
        None => Ok(()),
        Some((from, to)) => Err(RequestError::Invalid(message!(
            "{} runs on ERTS {from}, {} on {to}: changing ERTS always requires a restart, even with a relup",
            diff.from,
            diff.to
        ))),
    }
}

/// Applications whose version changes and that have no appup in either the release or `appups`.
fn missing_appups(diff: &ReleaseDiff, target: &Manifest, appups: &AppupFiles) -> Vec<MissingAppup> {
    let missing = diff.applications.iter().filter_map(|change| {
        let (from, to) = (change.from.as_ref()?, change.to.as_ref()?);
        let path = format!("lib/{0}-{to}/ebin/{0}.appup", change.name);
        if change.change != ChangeKind::Changed
            || appups.contains_key(&change.name)
            || target.entry(&path).is_some()
        {
            return None;
        }
        let modules: Vec<_> =
            diff.modules.iter().filter(|module| module.application == change.name).collect();
        Some(MissingAppup {
            application: change.name.clone(),
            from: from.clone(),
            to: to.clone(),
            template: relupd_analysis::appup_template(from, to, &modules),
        })
    });
    missing.collect()
}

pub(super) fn check_appups(
    target: &Manifest,
    applications: &[relupd_release::rel::Application],
    appups: &AppupFiles,
) -> Result<(), RequestError> {
    for (name, content) in appups {
        let Some(application) = applications.iter().find(|application| application.name == *name) else {
            let reason = format!("{} {} has no application {name}", target.name(), target.version());
            return Err(RequestError::Invalid(message!(
                "{name}.appup: {reason}"; hint: "name the file after its application"
            )));
        };
        appup::check(content, &application.version)
            .map_err(|error| RequestError::Invalid(Message::of(&error).context(format!("{name}.appup"))))?;
    }
    Ok(())
}

async fn remove_scratch(scratch: &Path) {
    let removed = if_found(tokio::fs::remove_dir_all(scratch).await);
    removed.ok_or_warn(&format!("cannot remove {}", scratch.display()));
}

/// Merges two relups. If both have a script for a version, the new one wins.
fn merge(made: &str, earlier: Option<&[u8]>, versions: &[&str]) -> Option<String> {
    let made = consult_one(made.as_bytes()).ok()?;
    let [version, up, down] = made.as_tuple()? else { return None };
    // A relup that cannot be parsed has no usable scripts, so the new one replaces it.
    let earlier = earlier.and_then(|content| consult_one(content).ok());
    let kept = |side: usize| -> Vec<Term> {
        let scripts = earlier.as_ref().and_then(Term::as_tuple).and_then(|parts| parts.get(side));
        let scripts = scripts.and_then(Term::as_list).unwrap_or_default();
        let of_another = |script: &&Term| {
            let other = script.as_tuple().and_then(|parts| parts.first()).and_then(Term::as_text);
            other.is_some_and(|other| !versions.contains(&other.as_ref()))
        };
        scripts.iter().filter(of_another).cloned().collect()
    };
    let side = |new: &Term, index| Some(Term::List([new.as_list()?.to_vec(), kept(index)].concat()));
    Some(to_file(&[Term::Tuple(vec![version.clone(), side(up, 1)?, side(down, 2)?])]))
}

/// Explains how the relup differs from the requested one, if it does.
fn fault(relup: &Relup, target: &Manifest, versions: &[&str]) -> Option<String> {
    if relup.version != *target.version() {
        return Some(format!("it is for {}", relup.version));
    }
    let known: BTreeSet<&str> = versions.iter().copied().collect();
    for version in known {
        for (scripts, direction) in [(&relup.up, "upgrade from"), (&relup.down, "downgrade to")] {
            let Some(script) = scripts.iter().find(|script| script.other.as_str() == version) else {
                return Some(format!("it has no {direction} {version}"));
            };
            if script.restarts_emulator() {
                return Some(format!("the {direction} {version} restarts the emulator"));
            }
            let unknown = script.instructions.iter().find(|one| matches!(one, Instruction::Unknown(_)));
            if let Some(instruction) = unknown {
                return Some(format!("the {direction} {version} has the unknown instruction {instruction}"));
            }
        }
    }
    None
}
