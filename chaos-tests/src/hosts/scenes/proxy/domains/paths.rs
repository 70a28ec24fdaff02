//! The prefixes that `blog` and the private `admin` have on the domains of `shop` and the private `staging`.

use super::cluster::{STAGING, Sites, Visit};
use crate::hosts::scenes::proxy::client::DOMAIN;

/// Spellings of `/admin`.
const ADMIN: [&str; 8] = [
    "/admin",
    "/admin/",
    "//admin",
    "/x/../admin",
    "/%61dmin",
    "/./admin",
    "/blog/../admin",
    "/blog/%2e%2e/admin",
];

pub(super) async fn play(sites: &Sites) -> anyhow::Result<()> {
    for (path, expected) in [
        ("/blog", "blog /blog"),
        ("/blog/?page=2", "blog /blog/"),
        ("/blogger", "shop /blogger"),
        ("/Blog", "shop /Blog"),
        ("/blog%2Fx", "shop /blog%2Fx"),
        ("//blog//a%20b", "blog /blog/a%20b"),
        ("/x/../%62log", "blog /blog"),
        ("/blog/%%32e%%32e/admin", "blog /blog/%252e%252e/admin"),
        ("/blog/../page", "shop /blog/../page"),
        ("/administrator", "shop /administrator"),
        ("/admin/help/faq", "blog /admin/help/faq"),
        ("/admin/help/../users", "401"),
    ] {
        sites.expect(Visit::to(DOMAIN, path), expected).await?;
    }
    for path in ADMIN {
        for name in [DOMAIN, STAGING] {
            sites.expect(Visit::to(name, path), "401").await?;
            sites.expect(Visit::to(name, path).with_password_of("staging"), "401").await?;
        }
        let expected = if path.ends_with('/') { "admin /admin/" } else { "admin /admin" };
        sites.expect(Visit::to(DOMAIN, path).with_password_of("admin"), expected).await?;
    }
    // A public app is private on a private domain.
    for path in ["/blog", "/blog/../page", "/page/../blog", "/blog/..%2Fpage", "/admin/../page"] {
        sites.expect(Visit::to(STAGING, path), "401").await?;
        sites.expect(Visit::to(STAGING, path).with_password_of("admin"), "401").await?;
    }
    Ok(())
}
