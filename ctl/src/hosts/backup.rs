//! The backup of a whole server. It is taken over ssh as root, because it has keys that the API must never hand out.

use super::backup_encrypt::{CHOOSE_KEY, NewBackup, PublicKeys};
use super::backup_file::{Contents, MAX_MIB};
use super::facts::state_directory;
use super::login_key::LoginKey;
use super::survey::Survey;
use crate::connection::Remote;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::output::{OutputFormat, human};
use crate::project::git::Git;
use relupd_core::{ensure, message};
use std::path::Path;

/// Without `keys`, the backup is encrypted to the ssh key of the login, unless it `may_be_clear`.
pub(crate) async fn take(
    remote: &Remote,
    path: &Path,
    keys: PublicKeys,
    may_be_clear: bool,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let mut file = NewBackup::create(path, keys)?;
    let (survey, status) = Survey::of_members(remote, format).await?;
    let best =
        survey.hosts.iter().max_by_key(|(_, facts)| (facts.is_working_voter(), facts.prepared_apps.len()));
    let (shell, facts) = best.context("none of the hosts is a node of the cluster")?;
    if !file.is_encrypted() && !may_be_clear {
        let key = LoginKey::of(&shell.host).await;
        file.encrypt_to_login(key.map_err(|why| why.context("no backup was taken").with_hint(CHOOSE_KEY))?);
    }
    let listed = shell
        .relupctl(&["--output=json", "release", "list"], &[])
        .await
        .context("cannot list the releases")?;
    let arguments = [&*state_directory(&facts.configuration), &status.cluster_id];
    let mut writer = file.writer()?;
    let copied = shell.download(include_str!("scripts/backup.sh"), &arguments, &mut writer).await;
    copied.with_context(|| format!("cannot back up {}", shell.host))?;
    writer.finish().with_context(|| format!("cannot write {}", path.display()))?;
    ensure!(
        file.size()? <= MAX_MIB << 20,
        "the backup exceeds {MAX_MIB} MiB, so it could not be restored";
        hint: "set `keep` in the spec, or run `relupctl release rm VERSION`"
    );
    let contents =
        Contents::read(file.reader()?).with_context(|| format!("the backup of {} is damaged", shell.host))?;
    let (releases, missing): (Vec<_>, Vec<_>) =
        catalog(&listed)?.into_iter().partition(|release| contents.releases.contains(release));
    let encrypted = file.is_encrypted();
    let protection = file.protection();
    let login_key = file.login_key().map(|path| path.display().to_string());
    let bytes = file.finish()?;
    Git::exclude(path)?;
    if !missing.is_empty() {
        format.note(message!(
            "warning: {} does not have all files of {}", shell.host, missing.join(", ");
            hint: "after a restore, deploy those that you need again"
        ));
    }
    let result = serde_json::json!({
        "file": path,
        "bytes": bytes,
        "encrypted": encrypted,
        "login_key": login_key,
        "releases": releases,
        "missing_releases": missing,
    });
    format.print(&result, |_| {
        let releases = human::count(releases.len(), "release");
        format!(
            "backup of {} with {releases} written to {} ({}); {protection}",
            shell.host,
            path.display(),
            human::size(bytes)
        )
    })?;
    Ok(Exit::Done)
}

/// Reads the output of `relupctl release list`.
fn catalog(json: &str) -> anyhow::Result<Vec<String>> {
    #[derive(serde::Deserialize)]
    struct Release {
        name: String,
        version: String,
    }
    let all: Vec<Release> = serde_json::from_str(json)?;
    Ok(all.iter().map(|release| format!("{} {}", release.name, release.version)).collect())
}
