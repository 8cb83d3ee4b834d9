//! Checks that the binary, the changelog, the security policy and the packages agree on versions.

use super::repository_root;

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn read(path: &str) -> String {
    std::fs::read_to_string(repository_root().join(path)).unwrap()
}

fn parse_version(text: &str) -> Option<Vec<u32>> {
    text.split('.').map(|number| number.parse().ok()).collect()
}

/// The version in the changelog's first heading that has one.
fn find_newest_release(changelog: &str) -> Vec<u32> {
    let headings = changelog.lines().filter(|line| line.starts_with("##"));
    let mut first_words = headings.filter_map(|heading| heading.split(' ').nth(1));
    first_words.find_map(parse_version).unwrap()
}

#[test]
fn the_binary_has_the_version_of_the_newest_release_or_is_ahead_of_it() {
    let changelog = read("CHANGELOG.md");
    let newest = find_newest_release(&changelog);
    let (numbers, prerelease) = VERSION.split_once('-').unwrap_or((VERSION, ""));
    let own = parse_version(numbers).unwrap();
    if changelog.contains("\n## Unreleased\n") || !prerelease.is_empty() {
        assert!(own > newest, "raise the version {VERSION}, which is released");
    } else {
        assert_eq!(own, newest);
    }
}

#[test]
fn the_security_policy_supports_the_newest_release() {
    let newest = find_newest_release(&read("CHANGELOG.md"));
    let row = format!("| {}.{} | yes |", newest[0], newest[1]);
    assert!(read("SECURITY.md").contains(&row), "SECURITY.md lacks `{row}`");
}

#[test]
fn the_packages_outside_the_workspace_have_the_version_of_the_binary() {
    for (path, line) in [
        ("engine/tower-sessions/Cargo.toml", format!("\nversion = \"{VERSION}\"")),
        ("client/web/Cargo.toml", format!("\nversion = \"{VERSION}\"")),
        ("client/web/package.json", format!("\"version\": \"{VERSION}\"")),
        ("packaging/helm/switchboard/Chart.yaml", format!("\nappVersion: {VERSION}")),
        ("docs/operations/install.md", format!("switchboard_{VERSION}-1_amd64.deb")),
    ] {
        assert!(read(path).contains(&line), "{path} lacks `{}`", line.trim());
    }
}
