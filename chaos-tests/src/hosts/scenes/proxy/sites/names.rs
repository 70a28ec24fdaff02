//! Redirects, wildcards, the default certificate, and the domain of another service.

use super::fixture::{APPS, TestSite, spec};
use crate::cluster::APP;
use anyhow::ensure;
use std::fs;

const LINES: &str = r#"redirects = { "www.example.com" = "shop.example.com", "old.test" = "shop.example.com" }
services = { "graphs.example.com" = "127.0.0.1:3000" }
default_certificate = true"#;

pub(super) async fn check(site: &TestSite<'_>) -> anyhow::Result<()> {
    let by_address = format!("https://{}/.relupd/health/shop", site.host.public_address());
    site.expect(&["--insecure", &by_address], " 000").await?;
    apply_as_admin_only(site, &spec(APPS[0], &["*.example.com".to_owned()], LINES)).await?;
    site.wait_for(&["https://graphs.example.com/"], " 503").await?;
    site.host.run(&["systemd-run", "python3", "-m", "http.server", "--bind", "127.0.0.1", "3000"]).await?;

    for (url, expected) in [
        ("https://tenant.example.com/port", "4000 200"),
        ("https://blog.example.com/port", "4001 200"),
        ("https://wiki.example.com/port", "4002 200"),
        ("http://tenant.example.com/", " 308 https://tenant.example.com/"),
        ("http://a.b.example.com/", " 404"),
        ("https://www.example.com/a?b=c", " 308 https://shop.example.com/a?b=c"),
        ("http://www.example.com/a?b=c", " 308 https://shop.example.com/a?b=c"),
        ("http://old.test/", " 308 https://shop.example.com/"),
        ("http://graphs.example.com/", " 308 https://graphs.example.com/"),
    ] {
        site.expect(&[url], expected).await?;
    }
    site.expect(&["--insecure", &by_address], " 200").await?;
    site.expect(&["--insecure", "--header", "host: shop.example.com", "https://cdn.test/port"], "4000 200")
        .await?;

    site.ctl.run(&["app", "maintenance", "on", APP]).await?;
    site.wait_for(&["https://shop.example.com/"], " 503").await?;
    site.wait_for(&["https://graphs.example.com/etc/hostname"], " 200").await?;
    site.ctl.run(&["app", "maintenance", "off", APP]).await?;

    for (lines, expected) in [
        ("default_certificate = true", "already provides the default certificate"),
        ("redirects = { 'graphs.example.com' = 'blog.example.com' }", "belongs to app shop"),
    ] {
        let applied = site.hosts.apply(&spec(APPS[1], &[], lines)).await;
        ensure!(applied.is_err_and(|error| format!("{error:#}").contains(expected)), "two apps have {lines}");
    }
    Ok(())
}

/// An operator can apply the spec once an admin has, but cannot change the service's port.
async fn apply_as_admin_only(site: &TestSite<'_>, spec: &str) -> anyhow::Result<()> {
    let identity = site.hosts.directory().join("deployer").to_string_lossy().into_owned();
    let file = site.hosts.directory().join("deployer.toml").to_string_lossy().into_owned();
    site.ctl.run(&["operator", "add", "deployer", "--role", "operator", "--out", &identity]).await?;
    let apply = ["--identity", &identity, "app", "apply", &file];
    for refused in [spec.to_owned(), spec.replace(":3000", ":5432")] {
        fs::write(&file, refused)?;
        let refusal = site.ctl.expect_refusal(&apply).await?;
        ensure!(refusal.contains("only an admin"), "{refusal}");
        site.hosts.apply(spec).await?;
    }
    fs::write(&file, spec)?;
    site.ctl.run(&apply).await.map(drop)
}
