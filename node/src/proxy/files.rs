//! The proxy's files. Only the daemon writes them, and the proxy can start from them without the daemon.

use super::config::{Config, SCRIPT, read_map, script_name, write_map};
use super::frontend::LOG_SOCKET;
use super::process;
use super::site::Site;
use relupd_core::ids::AppName;
use relupd_core::{Message, message};
use relupd_sys::durable::{self, blocking, if_found};
use relupd_sys::failure::LogFailure as _;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

const CONFIG: &str = "haproxy.cfg";
const CANDIDATE: &str = "candidate.cfg";
const LAST_GOOD: &str = "last-good.cfg";
const SITES: &str = "sites.json";

/// The proxy reads through its group, which the directory passes on.
const MODE: u32 = 0o640;

#[derive(Clone)]
pub(super) struct Files {
    /// HAProxy's working directory.
    pub(super) directory: PathBuf,
    /// In the run directory, because no route survives a reboot.
    pub(super) routes: PathBuf,
    /// Where the daemon receives the request log.
    pub(super) log_socket: PathBuf,
}

impl Files {
    /// A new daemon starts from these, so that an app keeps its domains until its driver is open.
    pub(super) fn read(&self) -> (BTreeMap<AppName, Site>, BTreeMap<AppName, String>) {
        let what = "cannot read the proxy's saved sites; each app gets its domains again once it is open";
        let sites = if_found(fs::read(self.directory.join(SITES))).ok_or_warn(what).flatten();
        let sites = sites.and_then(|text| serde_json::from_slice(&text).ok_or_warn(what));
        let routes =
            if_found(fs::read_to_string(&self.routes)).ok_or_warn("cannot read the proxy's saved routes");
        (sites.unwrap_or_default(), read_map(&routes.flatten().unwrap_or_default()))
    }

    pub(super) async fn write_routes(&self, routes: &BTreeMap<AppName, String>) -> Result<(), Message> {
        let (path, text) = (self.routes.clone(), write_map(routes));
        self.change(move |_| update(&path, text.as_bytes(), 0o644)).await
    }

    /// Writes what a configuration refers to, except for the listed names.
    pub(super) async fn write_sites(&self, sites: &BTreeMap<AppName, Site>) -> Result<(), Message> {
        let boot =
            write_map(&sites.iter().map(|(app, site)| (app.clone(), site.boot_route.clone())).collect());
        let own = BTreeMap::from_iter(sites.iter().filter(|(_, site)| !site.is_relayed));
        let sites = serde_json::to_vec(&own).expect("it contains only strings");
        let links = [("routes.map", self.routes.clone()), (LOG_SOCKET, self.log_socket.clone())];
        self.change(move |directory| {
            fs::create_dir_all(directory)?;
            update(&directory.join(SITES), &sites, MODE)?;
            update(&directory.join("boot.map"), boot.as_bytes(), MODE)?;
            update(&directory.join(script_name()), SCRIPT.as_bytes(), MODE)?;
            for (name, target) in links {
                let link = directory.join(name);
                if !fs::read_link(&link).is_ok_and(|found| found == target) {
                    durable::link(&link, &target)?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Sets an app's own 503 page, or removes it.
    pub(super) async fn write_page(&self, app: &AppName, page: Option<Vec<u8>>) -> Result<(), Message> {
        let path = self.directory.join(format!("{app}.html"));
        self.change(move |_| match page {
            Some(page) => update(&path, &page, MODE),
            None => durable::remove_if_exists(&path),
        })
        .await
    }

    pub(super) async fn write(&self, file: &'static str, text: String) -> Result<(), Message> {
        self.change(move |directory| update(&directory.join(file), text.as_bytes(), MODE)).await
    }

    pub(super) async fn remove(&self, files: BTreeSet<String>) -> Result<(), Message> {
        self.change(move |directory| files.iter().try_for_each(|file| fs::remove_file(directory.join(file))))
            .await
    }

    /// The files whose names end in this text.
    pub(super) async fn with_suffix(&self, suffix: &'static str) -> Result<BTreeSet<String>, Message> {
        self.change(move |directory| {
            fs::create_dir_all(directory)?;
            Ok(names_in(directory)?.filter(|name| name.ends_with(suffix)).collect())
        })
        .await
    }

    pub(super) async fn read_certificate(&self, file: &str) -> Result<String, Message> {
        let path = self.directory.join(file);
        tokio::fs::read_to_string(&path)
            .await
            .map_err(|error| message!("cannot read {}: {error}", path.display()))
    }

    /// Those of these files that exist.
    pub(super) async fn existing(&self, mut files: BTreeSet<String>) -> BTreeSet<String> {
        if files.is_empty() {
            return files;
        }
        let directory = self.directory.clone();
        blocking(move || {
            files.retain(|file| directory.join(file).exists());
            files
        })
        .await
    }

    /// A file that cannot be read counts as different, so that it is written again.
    pub(super) async fn has_content(&self, file: &str, content: &str) -> bool {
        let found = tokio::fs::read(self.directory.join(file)).await;
        found.is_ok_and(|found| found == content.as_bytes())
    }

    /// Checks that HAProxy accepts all of them.
    pub(super) async fn check_certificates(&self, pems: &[Arc<str>]) -> Result<(), Message> {
        let candidate = |number: usize| format!("candidate-{number}.pem");
        let count = pems.len();
        let pems = pems.to_vec();
        self.change(move |directory| {
            let mut check = "frontend check\n".to_owned();
            for (number, pem) in pems.iter().enumerate() {
                durable::replace(&directory.join(candidate(number)), pem.as_bytes(), MODE)?;
                check += &format!("    bind 127.0.0.1:443 ssl crt {}\n", candidate(number));
            }
            durable::replace(&directory.join(CANDIDATE), check.as_bytes(), MODE)
        })
        .await?;
        let checked = process::validate(&self.directory, CANDIDATE).await;
        self.change(move |directory| {
            (0..count).try_for_each(|number| fs::remove_file(directory.join(candidate(number))))
        })
        .await?;
        checked
    }

    /// It must have been checked, because the last good configuration uses the file too.
    pub(super) async fn write_certificate(&self, file: &str, pem: &str) -> Result<(), Message> {
        let path = self.directory.join(file);
        let pem = pem.to_owned();
        self.change(move |_| durable::replace(&path, pem.as_bytes(), MODE)).await
    }

    /// Replaces the configuration only if HAProxy accepts the new one.
    pub(super) async fn install(&self, config: &Config) -> Result<(), Message> {
        for (name, text) in config.files.clone() {
            self.change(move |directory| update(&directory.join(name), text.as_bytes(), MODE)).await?;
        }
        if self.has_content(CONFIG, &config.text).await {
            return Ok(());
        }
        let text = config.text.clone();
        self.change(move |directory| durable::replace(&directory.join(CANDIDATE), text.as_bytes(), MODE))
            .await?;
        process::validate(&self.directory, CANDIDATE).await?;
        self.change(|directory| {
            fs::rename(directory.join(CANDIDATE), directory.join(CONFIG))?;
            durable::sync_directory(directory)
        })
        .await
    }

    /// Call this once a worker runs with the installed configuration. Removes the files that only earlier ones used.
    pub(super) async fn keep_as_good(&self, config: &Config) -> Result<(), Message> {
        let certificates = config.certificates.lines().filter_map(|line| line.split(' ').next());
        let used = Vec::from_iter(
            certificates.map(str::to_owned).chain([script_name()]).chain(config.files.keys().cloned()),
        );
        self.change(move |directory| {
            update(&directory.join(LAST_GOOD), &fs::read(directory.join(CONFIG))?, MODE)?;
            let is_versioned =
                |name: &String| [".lua", ".list", ".pem"].iter().any(|end| name.ends_with(end));
            let mut earlier = names_in(directory)?.filter(|name| is_versioned(name) && !used.contains(name));
            earlier.try_for_each(|name| fs::remove_file(directory.join(name)))
        })
        .await
    }

    /// A valid configuration can still fail to load, and the proxy must be able to start again after a crash.
    pub(super) async fn restore_good(&self) -> Result<(), Message> {
        self.change(|directory| match if_found(fs::read(directory.join(LAST_GOOD)))? {
            Some(good) => update(&directory.join(CONFIG), &good, MODE),
            None => Ok(()),
        })
        .await
    }

    async fn change<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Message> {
        let directory = self.directory.clone();
        let changed = blocking(move || work(&directory)).await;
        changed.map_err(|error| {
            message!("cannot write the proxy's files for {}: {error}", self.directory.display())
        })
    }
}

fn names_in(directory: &Path) -> io::Result<impl Iterator<Item = String>> {
    Ok(fs::read_dir(directory)?.flatten().filter_map(|entry| entry.file_name().into_string().ok()))
}

/// Skips an unchanged file, so that a full disk matters only when something changes.
fn update(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    match fs::read(path) {
        Ok(found) if found == content => Ok(()),
        Ok(_) | Err(_) => durable::replace(path, content, mode),
    }
}
