//! Debian systems below a directory: the small one that every host boots, created once and never changed, and those
//! with another Erlang to build releases with.

use super::sandbox;
use anyhow::{Context as _, bail, ensure};
use jiff::fmt::rfc2822;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A Debian suite, and the Erlang that it ships.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// OTP 25.
    Bookworm,
    /// OTP 27.
    Trixie,
    /// OTP 29.
    Testing,
}

impl Suite {
    pub fn of_version(version: &str) -> anyhow::Result<Self> {
        Ok(match version {
            "12" => Self::Bookworm,
            "13" => Self::Trixie,
            _ => bail!("hosts cannot run Debian {version:?}: choose 12 or 13"),
        })
    }

    pub fn of_otp(otp: u16) -> anyhow::Result<Self> {
        Ok(match otp {
            25 => Self::Bookworm,
            27 => Self::Trixie,
            29 => Self::Testing,
            _ => bail!("no Debian has OTP {otp}: choose 25, 27 or 29"),
        })
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bookworm => "bookworm",
            Self::Trixie => "trixie",
            Self::Testing => "testing",
        }
    }
}

/// For a server, for relupd's package, for the Erlang VM, and for Ansible. libfaketime sets the clock of a
/// single program.
const PACKAGES: [&str; 18] = [
    "systemd",
    "systemd-sysv",
    "dbus",
    "polkitd",
    // The logind that polkitd depends on: debootstrap does not know which package provides it.
    "libpam-systemd",
    "iproute2",
    "nftables",
    "procps",
    "e2fsprogs",
    "passwd",
    "libtinfo6",
    "libstdc++6",
    "zlib1g",
    "openssh-server",
    "sudo",
    "python3",
    "python3-apt",
    "libfaketime",
];

/// For building releases. As in `deploy/setup.sh`, rebar3 comes without the dependencies of its package.
const BUILD_PACKAGES: [&str; 11] = [
    "ca-certificates",
    "elixir",
    "erlang-base",
    "erlang-crypto",
    "erlang-dev",
    "erlang-eunit",
    "erlang-inets",
    "erlang-parsetools",
    "erlang-ssl",
    "erlang-syntax-tools",
    "erlang-tools",
];

/// Hosts have no network, so their only apt source is a local one, with haproxy and the libraries that the image lacks.
const LOCAL_REPOSITORY: &str = r#"
mkdir -p /srv/packages/partial && cd /srv/packages
apt-get -qq update
apt-get -qq install --download-only --no-install-recommends -o Dir::Cache::archives=/srv/packages haproxy
for deb in *.deb; do
    dpkg-deb --field "$deb"
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$deb" "$(wc -c <"$deb")" "$(sha256sum "$deb" | cut -c -64)"
done >Packages
echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list
apt-get -qq update"#;

const MIRROR_SCRIPT: &str = include_str!("mirror.sh");

/// An installed system below a directory.
#[derive(Debug)]
pub struct Image {
    root: PathBuf,
    has_debian_lists: bool,
}

impl Image {
    /// The image for hosts. Creating it the first time takes a minute, and the network.
    pub fn ensure(suite: Suite, hosts: &Path) -> anyhow::Result<Self> {
        let root = install_debian(suite, &PACKAGES, LOCAL_REPOSITORY, hosts, |root| {
            configure_services(root)?;
            run_in(root, &["sh", "-ec", LOCAL_REPOSITORY])
        })?;
        Ok(Self { root, has_debian_lists: false })
    }

    /// Like [`Self::ensure`], but apt on the hosts resolves packages from Debian's own lists.
    pub fn with_debian_lists(suite: Suite, hosts: &Path) -> anyhow::Result<Self> {
        let root = install_debian(suite, &PACKAGES, MIRROR_SCRIPT, hosts, |root| {
            configure_services(root)?;
            run_in(root, &["sh", "-c", MIRROR_SCRIPT, "mirror.sh", suite.name()])
        })?;
        Ok(Self { root, has_debian_lists: true })
    }

    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) const fn has_debian_lists(&self) -> bool {
        self.has_debian_lists
    }
}

fn configure_services(root: &Path) -> anyhow::Result<()> {
    run_in(root, &["systemctl", "enable", "systemd-networkd.service"])?;
    // Started only where it is needed: other tests look for open ports.
    run_in(root, &["systemctl", "disable", "ssh.service"])?;
    // Keeps logs over a power cut.
    fs::create_dir_all(root.join("var/log/journal"))?;
    // The console needs no login.
    run_in(root, &["systemctl", "mask", "console-getty.service"])
}

fn run_in(root: &Path, command: &[&str]) -> anyhow::Result<()> {
    let path = root.to_str().context("the image's path is not UTF-8")?;
    sandbox::run_tool("chroot", &[&[path], command].concat()).map(drop)
}

/// The Debian mirror that this machine's apt uses. Without one, as on Ubuntu, debootstrap uses its default.
fn configured_mirror() -> Option<String> {
    let query = ["indextargets", "--format", "$(REPO_URI)", "Label: Debian"];
    let mirrors = sandbox::run_tool("apt-get", &query).ok()?;
    mirrors.lines().find(|mirror| mirror.starts_with("http")).map(str::to_owned)
}

/// Root of a system that can build releases.
pub fn build_root(suite: Suite, directory: &Path) -> anyhow::Result<PathBuf> {
    install_debian(suite, &BUILD_PACKAGES, "", directory, |root| {
        let path = root.to_str().context("the image's path is not UTF-8")?;
        fs::copy("/etc/resolv.conf", root.join("etc/resolv.conf")).context("cannot copy resolv.conf")?;
        let unpack = "cd /tmp && apt-get -qq update && apt-get download -qq rebar3 && dpkg -x rebar3_*.deb / && rm rebar3_*.deb";
        sandbox::run_tool("chroot", &[path, "sh", "-c", unpack]).map(drop)
    })
}

/// Installs a Debian with these packages below `directory`, unless it is there already. `variant` identifies what
/// `finish` adds.
fn install_debian(
    suite: Suite,
    packages: &[&str],
    variant: &str,
    directory: &Path,
    finish: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let directory = &directory.canonicalize()?;
    // Another list of packages, or another variant, makes another image.
    let list = blake3::hash((packages.join(" ") + variant).as_bytes()).to_hex();
    let root = directory.join(format!("debian-{}-{}", suite.name(), &list[..8]));
    let lock = File::options().create(true).append(true).open(directory.join("image.lock"))?;
    flock(&lock, FlockOperation::LockExclusive)?;
    if !root.is_dir() {
        let half = directory.join("debian.new");
        if half.exists() {
            fs::remove_dir_all(&half)?;
        }
        let path = half.to_str().context("the image's path is not UTF-8")?;
        let include = format!("--include={}", packages.join(","));
        let mirror = configured_mirror();
        let mut arguments = vec!["--variant=minbase", &include, suite.name(), path];
        arguments.extend(mirror.as_deref());
        sandbox::run_tool("debootstrap", &arguments)?;
        expect_valid(&half).with_context(|| format!("cannot get Debian {}", suite.name()))?;
        finish(&half)?;
        fs::remove_dir_all(half.join("var/cache/apt"))?;
        fs::rename(&half, &root)?;
    }
    Ok(root)
}

/// debootstrap checks the signature of the package lists, but not whether they have expired.
fn expect_valid(root: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(root.join("var/lib/apt/lists"))? {
        let path = entry?.path();
        if !path.to_string_lossy().ends_with("Release") {
            continue;
        }
        let text = fs::read_to_string(&path)?;
        let until = text.lines().find_map(|line| line.strip_prefix("Valid-Until: "));
        let until = until.map(|until| rfc2822::parse(&until.replace("UTC", "+0000"))).transpose()?;
        ensure!(
            until.as_ref().is_none_or(|until| until.timestamp() > relupd_sys::clock::wall()),
            "its Release file was valid until {}",
            until.map(|until| until.to_string()).unwrap_or_default()
        );
    }
    Ok(())
}
