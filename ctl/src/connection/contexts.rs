//! `~/.config/relupctl/contexts.toml`: the clusters that this user knows by name.

use super::remote::Remote;
use crate::error::Context as _;
use crate::files;
use crate::identity::{self, Identity};
use crate::ssh::Host;
use relupd_core::message;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::env;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use toml_edit::{Array, DocumentMut, Item, Table, value};

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    default: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    /// The operator's identity directory.
    identity: PathBuf,
    /// IP:PORT. Defaults to the addresses in the identity directory.
    #[serde(default)]
    addresses: Vec<String>,
    #[serde(default)]
    ssh: Vec<Host>,
    builder: Option<Host>,
}

impl Contexts {
    pub(crate) fn read() -> anyhow::Result<Self> {
        let Some(text) = files::read_optional_text(&path())? else { return Ok(Self::default()) };
        toml::from_str(&text)
            .map_err(|error| files::explain_toml(&error, &text))
            .with_context(|| format!("cannot parse {}", path().display()))
    }

    pub(crate) fn default_name(&self) -> Option<&str> {
        self.default.as_deref()
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.contexts.keys().map(String::as_str).collect()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.contexts.contains_key(name)
    }

    pub(crate) fn require(&self, name: &str) -> anyhow::Result<()> {
        self.entry(name).map(drop)
    }

    fn entry(&self, name: &str) -> anyhow::Result<&Entry> {
        self.contexts.get(name).with_context(|| {
            let known = if self.contexts.is_empty() { "none".to_owned() } else { self.names().join(", ") };
            message!(
                "context {name:?} not found in {} (available: {known})", path().display();
                hint: "to create it, run `relupctl setup HOST...` with the cluster's hosts"
            )
        })
    }

    pub(crate) fn remote(&self, name: &str) -> anyhow::Result<Remote> {
        let entry = self.entry(name)?;
        let identity = Identity::read(&locate(&entry.identity))?;
        let addresses = if entry.addresses.is_empty() {
            identity.issued.profile.addresses.clone()
        } else {
            identity::check_addresses(&entry.addresses, &path())?
        };
        Ok(Remote {
            identity,
            addresses,
            ssh: entry.ssh.clone(),
            builder: entry.builder.clone(),
            context: Some(name.to_owned()),
        })
    }
}

/// What to write into a context. Its other keys, and the rest of the file, are kept.
pub(crate) struct Update<'a> {
    pub(crate) name: &'a str,
    pub(crate) identity: Option<&'a Identity>,
    pub(crate) addresses: &'a [String],
    pub(crate) ssh: &'a [Host],
    pub(crate) builder: Option<&'a Host>,
    /// Applies only to the first context, so that no command changes its cluster.
    pub(crate) may_be_default: bool,
}

/// Creates the directory for contexts and identities. Call this before anything is signed, to be sure that it is writable.
pub(crate) fn ensure_writable() -> anyhow::Result<()> {
    let identities = directory().join("identities");
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&identities);
    created.and_then(|()| tempfile::tempfile_in(&identities)).map(drop).with_context(|| {
        message!("cannot write to {}", identities.display(); hint: "check its owner, or set XDG_CONFIG_HOME")
    })
}

pub(crate) fn set_default(name: &str) -> anyhow::Result<()> {
    edit(|text| {
        let mut document: DocumentMut = text.parse()?;
        document["default"] = value(name);
        Ok(document.to_string())
    })
}

fn edit(change: impl FnOnce(&str) -> anyhow::Result<String>) -> anyhow::Result<()> {
    // Dotfile managers make it a symlink.
    let file = path().canonicalize().unwrap_or_else(|_| path());
    let save = || {
        let text = change(&files::read_optional_text(&file)?.unwrap_or_default())?;
        anyhow::Ok(files::replace(&file, &text)?)
    };
    save().with_context(|| format!("cannot write {}", file.display()))
}

impl Update<'_> {
    pub(crate) fn save(&self) -> anyhow::Result<()> {
        edit(|text| self.applied(text, self.identity.map(store).transpose()?))
    }

    fn applied(&self, text: &str, identity: Option<String>) -> anyhow::Result<String> {
        let mut document: DocumentMut = text.parse()?;
        let table = |is_implicit| {
            let mut table = Table::new();
            table.set_implicit(is_implicit);
            Item::Table(table)
        };
        let all = document["contexts"].or_insert(table(true)).as_table_like_mut();
        let all = all.context("`contexts` is not a table")?;
        let is_first = all.is_empty();
        if !all.contains_key(self.name) {
            all.insert(self.name, table(false));
        }
        let entry = &mut document["contexts"][self.name];
        if let Some(identity) = identity {
            entry["identity"] = value(identity);
        }
        set_list(&mut entry["addresses"], self.addresses);
        if !self.ssh.is_empty() {
            set_list(&mut entry["ssh"], &Vec::from_iter(self.ssh.iter().map(Host::to_string)));
        }
        match (self.builder.map(Host::to_string), entry.as_table_like_mut()) {
            (Some(host), Some(entry)) if entry.get("builder").and_then(Item::as_str) != Some(&host) => {
                entry.insert("builder", value(host));
            }
            (None, Some(entry)) => drop(entry.remove("builder")),
            _ => {}
        }
        if is_first && self.may_be_default {
            document["default"].or_insert(value(self.name));
        }
        Ok(document.to_string())
    }
}

/// An unchanged list keeps its layout and comments.
fn set_list(list: &mut Item, items: &[String]) {
    let is_same =
        |old: &Array| old.iter().map(|item| item.as_str()).eq(items.iter().map(|item| Some(&**item)));
    if !list.as_array().is_some_and(is_same) {
        *list = value(Array::from_iter(items));
    }
}

/// Writes an identity to a new directory, and returns its path relative to the contexts file.
fn store(identity: &Identity) -> anyhow::Result<String> {
    let name: String = identity.issued.profile.name.chars().filter(char::is_ascii_alphanumeric).collect();
    let relative = format!("identities/{name}-{:08x}", rand::random::<u32>());
    identity::create_directory(&directory().join(&relative))?;
    identity.write(&directory().join(&relative))?;
    File::open(directory().join("identities"))?.sync_all()?;
    Ok(relative)
}

/// Resolves `~`, and paths that are relative to the contexts file. A context means the same in every working directory.
fn locate(identity: &Path) -> PathBuf {
    if let (Ok(below), Some(home)) = (identity.strip_prefix("~"), absolute("HOME")) {
        return home.join(below);
    }
    directory().join(identity)
}

/// The XDG specification says to ignore an empty or relative path, which would depend on the working directory.
fn absolute(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

pub(crate) fn path() -> PathBuf {
    directory().join("contexts.toml")
}

fn directory() -> PathBuf {
    let in_home = || absolute("HOME").map(|home| home.join(".config"));
    // Without a home directory there are no contexts, but the socket still works.
    let config = absolute("XDG_CONFIG_HOME").or_else(in_home);
    config.unwrap_or_else(|| "/nonexistent".into()).join("relupctl")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(text: &str, identity: Option<&str>) -> String {
        let (addresses, ssh) = (["10.0.0.7:7400".to_owned()], ["root@web".parse().unwrap()]);
        let update = Update {
            name: "my prod",
            identity: None,
            addresses: &addresses,
            ssh: &ssh,
            builder: None,
            may_be_default: true,
        };
        update.applied(text, identity.map(str::to_owned)).unwrap()
    }

    #[test]
    fn only_the_first_context_becomes_the_default() {
        let first: Contexts = toml::from_str(&update("", Some("new"))).unwrap();
        assert_eq!(first.default_name(), Some("my prod"));
        for other in [
            "[contexts.a]\nidentity = 'a'",
            "contexts = { a = { identity = 'a' } }",
            "contexts.a.identity = 'a'",
        ] {
            let second: Contexts = toml::from_str(&update(other, Some("new"))).unwrap();
            assert_eq!((second.default_name(), second.names()), (None, vec!["a", "my prod"]), "{other}");
        }
    }

    /// relupctl 0.4.0 refuses the whole file if it finds another key or type, so new facts need a file of their own.
    #[test]
    fn a_context_has_only_what_0_4_0_can_read() {
        let hosts = ["root@web".parse().unwrap()];
        let everything = Update {
            name: "prod",
            identity: None,
            addresses: &["10.0.0.7:7400".to_owned()],
            ssh: &hosts,
            builder: Some(&hosts[0]),
            may_be_default: true,
        };
        let written = everything.applied("", Some("identities/ada".to_owned())).unwrap();
        let of_0_4_0 = toml::toml! {
            default = "prod"

            [contexts.prod]
            identity = "identities/ada"
            addresses = ["10.0.0.7:7400"]
            ssh = ["root@web"]
            builder = "root@web"
        };
        assert_eq!(written.parse::<toml::Table>().unwrap(), of_0_4_0);
    }

    #[test]
    fn an_update_keeps_what_the_user_wrote() {
        let written = "# Ours\n[contexts.'my prod']\nidentity = '~/ada' # until May\n";
        let updated = update(written, None);
        assert_eq!(updated, format!("{written}addresses = [\"10.0.0.7:7400\"]\nssh = [\"root@web\"]\n"));
        assert_eq!(update(&updated, None), updated);
    }
}
