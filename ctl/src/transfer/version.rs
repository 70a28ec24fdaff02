//! Chooses the version of a build, so that nobody has to bump one.

use relupd_proto::api::v1;

/// What a version is made from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Build<'b> {
    /// The version that it has in another cluster, or else `built_as`.
    pub(crate) version: &'b str,
    pub(crate) built_as: &'b str,
    pub(crate) content: &'b str,
    pub(crate) commit: Option<&'b v1::Commit>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Choice<'r> {
    Known(&'r v1::Release),
    New(String),
}

/// `current` is the version that the app is committed to.
pub(crate) fn choose<'r>(
    catalog: &'r v1::ListReleasesResponse,
    current: &str,
    build: Build<'_>,
) -> Choice<'r> {
    let same = || catalog.releases.iter().filter(|release| release.content == build.content);
    // A commit that changes no file is nothing to deploy, and does not escape a quarantine.
    if let Some(known) =
        same().find(|one| one.version == current).or_else(|| same().find(|one| !one.quarantined.is_empty()))
    {
        return Choice::Known(known);
    }
    // A commit that reverts another one is a new release: it has its own place in the history, and runs its tasks.
    let is_it = |known: &v1::Release| {
        known.content == build.content && (build.commit.is_none() || known.commit.as_ref() == build.commit)
    };
    let choice = |name: String| match catalog.releases.iter().find(|release| release.version == name) {
        Some(known) => is_it(known).then_some(Choice::Known(known)),
        None => (!catalog.retired.contains(&name)).then_some(Choice::New(name)),
    };
    names(build).find_map(choice).expect("there are more names than releases")
}

/// Treats a release whose files are lost like one that was removed, so that its source gets another version. A version
/// that has run stands for exact bytes, and a rebuild rarely has them: `mix release` generates a cookie, for example.
pub(crate) fn retire(catalog: &mut v1::ListReleasesResponse, version: &str) {
    catalog.releases.retain(|release| release.version != version);
    catalog.retired.push(version.to_owned());
}

/// Retires the releases that this deploy must not reuse, so that the same build gets a version of its own. `key` has the apps
/// that the caller is limited to. Such a key cannot add relups to a release that other apps can run.
pub(crate) fn retire_foreign(
    catalog: &mut v1::ListReleasesResponse,
    app: &str,
    current: &str,
    key: &[String],
) {
    let is_reusable = |release: &v1::Release| {
        let is_for_app = release.only_for.is_empty() || release.only_for.iter().any(|user| user == app);
        let is_own = !release.only_for.is_empty() && release.only_for.iter().all(|user| key.contains(user));
        // A copy would escape the quarantine.
        is_for_app
            && (key.is_empty() || is_own || release.version == current || !release.quarantined.is_empty())
    };
    let foreign = catalog.releases.extract_if(.., |release| !is_reusable(release));
    catalog.retired.extend(foreign.map(|release| release.version));
}

/// `1.4.0`, `1.4.0+g9f2c1ab`, `1.4.0+g9f2c1ab.5d41402`, and then the same with a number.
fn names(Build { version, built_as, content, commit }: Build<'_>) -> impl Iterator<Item = String> {
    let plus =
        |name: &str, part: String| format!("{name}{}{part}", if name.contains('+') { '.' } else { '+' });
    let with_commit =
        commit.map_or_else(|| built_as.to_owned(), |commit| plus(built_as, format!("g{:.7}", commit.id)));
    let with_content = plus(&with_commit, format!("{content:.7}"));
    [version.to_owned(), with_commit, with_content.clone()]
        .into_iter()
        .chain((2_u64..).map(move |number| format!("{with_content}.{number}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(id: &str) -> v1::Commit {
        v1::Commit { id: id.to_owned(), ..Default::default() }
    }

    /// Each release is `VERSION CONTENT COMMIT`, and the first one is current. The build has the content `ccccccc0`.
    fn chosen(releases: &[&str], retired: &[&str], built_as: &str, id: Option<&str>) -> String {
        let release = |text: &&str| {
            let words = Vec::from_iter(text.split(' ').map(str::to_owned));
            let (commit, quarantined) = (Some(commit(&words[2])), words.get(3).cloned().unwrap_or_default());
            v1::Release {
                version: words[0].clone(),
                content: words[1].clone(),
                commit,
                quarantined,
                ..Default::default()
            }
        };
        let retired = retired.iter().map(ToString::to_string).collect();
        let catalog = v1::ListReleasesResponse { releases: releases.iter().map(release).collect(), retired };
        let (current, commit) = (catalog.releases.first().map_or("", |first| &first.version), id.map(commit));
        match choose(
            &catalog,
            current,
            Build { version: built_as, built_as, content: "ccccccc0", commit: commit.as_ref() },
        ) {
            Choice::Known(release) => format!("known {}", release.version),
            Choice::New(version) => version,
        }
    }

    #[test]
    fn a_version_grows_only_as_far_as_it_must() {
        let id = Some("9f2c1ab99");
        assert_eq!(chosen(&["0.9 a 1"], &[], "1.0", id), "1.0");
        assert_eq!(chosen(&["1.0 a 1"], &[], "1.0", id), "1.0+g9f2c1ab");
        assert_eq!(chosen(&[], &["1.0"], "1.0", id), "1.0+g9f2c1ab");
        assert_eq!(chosen(&["1.0 a 1", "1.0+g9f2c1ab b 9f2c1ab99"], &[], "1.0", id), "1.0+g9f2c1ab.ccccccc");
        assert_eq!(chosen(&["1.0 a 1"], &[], "1.0", None), "1.0+ccccccc");
        assert_eq!(chosen(&["1.0 a 1"], &["1.0+ccccccc"], "1.0", None), "1.0+ccccccc.2");
        assert_eq!(chosen(&["0+build.3 a 1"], &[], "0+build.3", id), "0+build.3.g9f2c1ab");
    }

    #[test]
    fn the_same_content_keeps_its_version_unless_a_later_commit_returns_to_it() {
        let id = Some("9f2c1ab99");
        assert_eq!(chosen(&["1.0+g1 ccccccc0 1"], &[], "1.0", id), "known 1.0+g1");
        assert_eq!(chosen(&["0.9 a 1", "1.0 ccccccc0 9f2c1ab99"], &[], "1.0", id), "known 1.0");
        assert_eq!(chosen(&["1.0 a 1", "1.0+g2 ccccccc0 2 crashes"], &[], "1.0", id), "known 1.0+g2");
        assert_eq!(chosen(&["1.0+g2 a 2", "1.0 ccccccc0 1"], &[], "1.0", id), "1.0+g9f2c1ab");
    }

    #[test]
    fn the_source_of_a_lost_release_gets_another_version() {
        let commit = commit("9f2c1ab99");
        let lost = v1::Release {
            version: "1.0".to_owned(),
            content: "ccccccc0".to_owned(),
            commit: Some(commit.clone()),
            ..Default::default()
        };
        let mut catalog = v1::ListReleasesResponse { releases: vec![lost], retired: Vec::new() };
        let build = Build { version: "1.0", built_as: "1.0", content: "ccccccc0", commit: Some(&commit) };
        retire(&mut catalog, "1.0");
        assert_eq!(choose(&catalog, "1.0", build), Choice::New("1.0+g9f2c1ab".to_owned()));
    }
}
