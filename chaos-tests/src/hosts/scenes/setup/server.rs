//! The servers that a build needs: a Debian mirror, a container registry and a git server with a private repository.

use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::image::{Suite, build_root};
use crate::hosts::rig::{network, sandbox};
use anyhow::Context as _;
use axum::Router;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use data_encoding::{BASE64, HEXLOWER};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// The user and the password for everything below `/private`.
pub(super) const LOGIN: &str = "bot:token-of-the-test";

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// Downloads whatever a host or the image may install, with all its dependencies.
const MIRROR: &str = r#"
mkdir -p /tmp/mirror/partial && cd /tmp/mirror
apt-get -qq update
apt-get -qq install --download-only --no-install-recommends -o Dir::Cache::archives=/tmp/mirror \
    -o Dir::State::status=/dev/null buildah build-essential ca-certificates elixir erlang-dev erlang-nox git haproxy \
    libyaml-0-2 netavark
for deb in *.deb; do
    name=$(echo "$deb" | tr -c 'a-z0-9.\n-' _)
    [ "$deb" = "$name" ] || mv "$deb" "$name"
    dpkg-deb --field "$name"
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$name" "$(wc -c <"$name")" "$(sha256sum "$name" | cut -c -64)"
done >Packages"#;

/// The files that take minutes and the network to create, and are kept between runs.
#[derive(Debug)]
pub struct Downloads(PathBuf);

impl Downloads {
    pub fn ensure(suite: Suite, directory: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        let root = build_root(suite, directory)?;
        let done = root.with_extension(&blake3::hash(MIRROR.as_bytes()).to_hex()[..8]);
        if !done.is_dir() {
            let script = r#"rm -rf "$0/tmp/mirror" "$1.new"; mkdir "$1.new"
                chroot "$0" sh -ec "$2"; mv "$0/tmp/mirror" "$1.new/debian"
                tar -C "$0" --exclude './var/lib/apt/lists/*' --exclude './var/cache/apt/*' -cf "$1.new/system.tar" .
                mv "$1.new" "$1""#;
            sandbox::run_tool(
                "sh",
                &["-ec", script, &root.to_string_lossy(), &done.to_string_lossy(), MIRROR],
            )?;
        }
        Ok(Self(done))
    }

    /// The versions of Elixir and OTP in the image.
    pub(super) fn versions(&self) -> anyhow::Result<[String; 2]> {
        let root = self.0.with_extension("").display().to_string();
        let read = |script| {
            sandbox::run_tool("chroot", &[&root, "sh", "-c", script]).map(|text| text.trim().to_owned())
        };
        Ok([read("elixir --short-version")?, read("cat /usr/lib/erlang/releases/*/OTP_VERSION")?])
    }
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    /// What it serves.
    pub(super) root: PathBuf,
    system: PathBuf,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

impl Server {
    pub(super) async fn start(downloads: &Downloads, root: PathBuf) -> anyhow::Result<Self> {
        for directory in ["v2/elixir/blobs", "v2/elixir/manifests", "private"] {
            fs::create_dir_all(root.join(directory))?;
        }
        std::os::unix::fs::symlink(downloads.0.join("debian"), root.join("debian"))?;
        let listener = TcpListener::bind((network::harness_address(), 0)).await?;
        let (address, served) = (listener.local_addr()?, root.clone());
        let router = Router::new()
            .fallback(async move |uri: Uri, headers: HeaderMap| respond(&served, uri.path(), &headers).await);
        let task = tokio::spawn(axum::serve(listener, router).into_future());
        Ok(Self {
            address,
            root,
            system: downloads.0.join("system.tar"),
            _task: AbortOnDropHandle::new(task),
        })
    }

    pub(super) fn apt_source(&self) -> String {
        format!("deb [trusted=yes] http://{}/debian ./\n", self.address)
    }

    /// Lets a host pull from this registry, which also serves the hexpm images.
    pub(super) async fn be_registry_of(&self, host: &ContainerHost) -> anyhow::Result<()> {
        let entry = |prefix: &str| {
            format!("[[registry]]\nprefix = '{prefix}'\nlocation = '{}'\ninsecure = true\n", self.address)
        };
        host.run(&["mkdir", "-p", "/etc/containers/registries.conf.d"]).await?;
        host.write(
            "/etc/containers/registries.conf.d/test.conf",
            &(entry(&self.address.to_string()) + &entry("docker.io/hexpm")),
        )
    }

    /// Publishes a Debian with Elixir, but like most such images without git. `changes` is a script that writes the files
    /// of a second layer. Returns the image's name.
    pub(super) fn publish(&self, tag: &str, changes: &str) -> anyhow::Result<String> {
        let files = tempfile::tempdir()?;
        let script = format!(
            "cd \"$0\"; mkdir -p layer/etc/apt; cd layer; printf %s \"$1\" >etc/apt/sources.list\n{changes}\n\
             tar -cf ../layer.tar ."
        );
        sandbox::run_tool("sh", &["-ec", &script, &files.path().to_string_lossy(), &self.apt_source()])?;
        let kind = "application/vnd.oci.image.layer.v1.tar";
        let layers = [
            self.blob(kind, &fs::read(&self.system)?)?,
            self.blob(kind, &fs::read(files.path().join("layer.tar"))?)?,
        ];
        let configuration = json!({
            "architecture": if std::env::consts::ARCH == "aarch64" { "arm64" } else { "amd64" },
            "os": "linux",
            "config": { "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "ORIGIN=the image's own"] },
            "rootfs": { "type": "layers", "diff_ids": [layers[0]["digest"], layers[1]["digest"]] },
        });
        let configuration =
            self.blob("application/vnd.oci.image.config.v1+json", &serde_json::to_vec(&configuration)?)?;
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": configuration, "layers": layers });
        fs::write(self.root.join("v2/elixir/manifests").join(tag), manifest.to_string())?;
        Ok(format!("{}/elixir:{tag}", self.address))
    }

    fn blob(&self, kind: &str, content: &[u8]) -> anyhow::Result<Value> {
        let name = format!("sha256:{}", HEXLOWER.encode(digest(&SHA256, content).as_ref()));
        fs::write(self.root.join("v2/elixir/blobs").join(&name), content).context("cannot store a blob")?;
        Ok(json!({ "mediaType": kind, "digest": name, "size": content.len() }))
    }
}

async fn respond(root: &Path, path: &str, headers: &HeaderMap) -> Response {
    let login = format!("Basic {}", BASE64.encode(LOGIN.as_bytes()));
    if path.starts_with("/private/") && headers.get(AUTHORIZATION).is_none_or(|given| *given != login) {
        return (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Basic realm=\"git\"")]).into_response();
    }
    let kind = if path.contains("/manifests/") { MANIFEST } else { "application/octet-stream" };
    match tokio::fs::read(root.join(path.trim_start_matches('/'))).await {
        Ok(content) => ([(CONTENT_TYPE, kind)], content).into_response(),
        Err(_) if path == "/v2/" => StatusCode::OK.into_response(),
        Err(_) => StatusCode::NOT_FOUND.into_response(),
    }
}
