//! Finds the packages that are installed on this host, and runs the `packages` check.

use crate::driver::checks;
use relupd_core::driver::PlannedCheck;
use std::collections::BTreeSet;

/// Every user can read it, and dpkg replaces it atomically, so reading it needs neither a lock nor a child process.
const DATABASE: &str = "/var/lib/dpkg/status";

/// `None` if no package is required.
pub async fn check_packages(required: &[String]) -> Option<PlannedCheck> {
    if required.is_empty() {
        return None;
    }
    let found = match tokio::fs::read(DATABASE).await {
        Ok(bytes) => installed(&String::from_utf8_lossy(&bytes))
            .ok_or_else(|| "dpkg does not manage this host".to_owned()),
        Err(error) => Err(format!("cannot read {DATABASE}: {error}")),
    };
    Some(checks::packages(required, found))
}

/// The names that would satisfy a dependency of a package of the host's architecture. That is the architecture of dpkg
/// itself, so the result is `None` if the database does not list dpkg.
fn installed(database: &str) -> Option<BTreeSet<String>> {
    let packages: Vec<&str> = database.split("\n\n").filter(|package| is_configured(package)).collect();
    let dpkg = packages.iter().find(|package| field(package, "Package") == Some("dpkg"))?;
    let native = field(dpkg, "Architecture")?;
    let mut names = BTreeSet::new();
    for package in packages {
        let architecture = field(package, "Architecture").unwrap_or(native);
        if [native, "all"].contains(&architecture) || field(package, "Multi-Arch") == Some("foreign") {
            // Each provided name may be followed by an architecture and a version.
            let provided = field(package, "Provides").unwrap_or_default().split(',');
            let provided = provided.filter_map(|one| one.trim().split([' ', '(', ':']).next());
            let own = field(package, "Package").into_iter();
            names.extend(own.chain(provided).filter(|name| !name.is_empty()).map(str::to_owned));
        }
    }
    Some(names)
}

/// The database also lists packages that were removed, or only unpacked.
fn is_configured(package: &str) -> bool {
    let state = field(package, "Status").and_then(|status| status.rsplit(' ').next());
    matches!(state, Some("installed" | "triggers-pending"))
}

/// The first line of a field. Further lines are indented, so they are never taken for a field.
fn field<'p>(package: &'p str, name: &str) -> Option<&'p str> {
    package.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, status: &str, architecture: &str, more: &str) -> String {
        format!("Package: {name}\nStatus: {status}\nArchitecture: {architecture}\n{more}\n")
    }

    #[test]
    fn only_configured_packages_that_serve_this_architecture_count() {
        let done = "install ok installed";
        let database = [
            package("curl", "hold ok installed", "amd64", "Description: a client\n Provides: text\n"),
            package("dpkg", done, "amd64", ""),
            package("fonts", "install ok triggers-pending", "all", ""),
            package("libvips42t64", done, "i386", "Multi-Arch: same\n"),
            package("libvips42t64", done, "amd64", "Provides: libvips42 (= 8.15), vips:any\n"),
            package("libforeign", done, "i386", "Multi-Arch: same\nProvides: other\n"),
            package("make", done, "i386", "Multi-Arch: foreign\n"),
            package("removed", "deinstall ok config-files", "amd64", "Provides: gone\n"),
            package("unpacked", "install ok unpacked", "amd64", ""),
            package("broken", "install reinstreq half-installed", "amd64", ""),
        ];
        let names = Vec::from_iter(installed(&database.concat()).unwrap());
        assert_eq!(names, ["curl", "dpkg", "fonts", "libvips42", "libvips42t64", "make", "vips"]);
    }

    #[test]
    fn an_empty_database_says_nothing_about_the_host() {
        assert_eq!(installed(""), None);
    }
}
