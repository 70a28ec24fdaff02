//! Runs the installer against a server on loopback. The scene `first-site` runs it with the real programs.

use axum::Router;
use axum::http::{StatusCode, Uri};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::Command;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/install");

/// Each relupctl prints its platform, and `uname` says that this is a Mac.
const RELEASE: &str = r#"mkdir files bin; cd files; version=$("$SCRIPTS/version.sh")
for platform in linux-amd64 macos-amd64 macos-arm64; do
    printf '#!/bin/sh\necho %s\n' $platform >relupctl; chmod +x relupctl
    tar -czf "relupctl-$version-$platform.tar.gz" relupctl; rm relupctl
done
echo amd64 >"relupd_$version-1_amd64.deb"; echo arm64 >"relupd_$version-1_arm64.deb"
sha256sum relup* >SHA256SUMS; "$SCRIPTS/make-installer.sh" . "$ADDRESS"
printf '#!/bin/sh\nif [ $1 = -s ]; then echo Darwin; else echo arm64; fi\n' >../bin/uname; chmod +x ../bin/uname"#;

const INSTALL: &str = r#"curl -fsSL "$ADDRESS/install.sh" | PATH=$HOME/bin:$PATH sh"#;

struct Laptop {
    home: TempDir,
    address: String,
}

impl Laptop {
    async fn new() -> Self {
        let home = TempDir::with_prefix("a home").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let files = home.path().join("files");
        let serve = async move |uri: Uri| {
            std::fs::read(files.join(&uri.path()[1..])).map_err(|_| StatusCode::NOT_FOUND)
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(serve)).into_future());
        let laptop = Self { home, address };
        laptop.shell(RELEASE).await.unwrap();
        laptop
    }

    async fn shell(&self, script: &str) -> Result<String, String> {
        let mut sh = Command::new("sh");
        sh.args(["-ec", script]).current_dir(&self.home).env_clear().env("HOME", self.home.path());
        sh.env("PATH", std::env::var_os("PATH").unwrap())
            .env("SCRIPTS", SCRIPTS)
            .env("ADDRESS", &self.address);
        let ran = sh.output().await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if ran.status.success() { Ok(text(ran.stdout)) } else { Err(text(ran.stderr)) }
    }
}

#[tokio::test]
async fn it_installs_the_program_for_this_machine_and_the_packages_for_all_hosts() {
    let laptop = Laptop::new().await;
    for _ in 0..2 {
        assert!(laptop.shell(INSTALL).await.unwrap().contains("export PATH="));
        let installed = laptop.shell(".local/bin/relupctl; cat .local/share/relupd/*").await;
        assert_eq!(installed.unwrap(), "macos-arm64\namd64\narm64\n");
    }
}

#[tokio::test]
async fn a_changed_or_missing_file_installs_nothing() {
    for (damage, expected) in [
        ("echo more | tee -a files/*_arm64.deb", "does not match its checksum"),
        ("cp files/*-macos-amd64.tar.gz files/*-macos-arm64.tar.gz", "does not match its checksum"),
        ("rm files/*_amd64.deb", "cannot download"),
    ] {
        let laptop = Laptop::new().await;
        let error = laptop.shell(&format!("{damage}; {INSTALL}")).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(laptop.shell("find .local -type f").await.unwrap(), "");
    }
}

#[tokio::test]
async fn a_tag_must_match_the_version() {
    let laptop = Laptop::new().await;
    laptop.shell(concat!("\"$SCRIPTS/version.sh\" v", env!("CARGO_PKG_VERSION"))).await.unwrap();
    assert!(laptop.shell("\"$SCRIPTS/version.sh\" v0.0.1").await.unwrap_err().contains("the tag is v0.0.1"));
}
