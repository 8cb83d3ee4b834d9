//! Checks that `cargo bench` starts only criterion's programs.

use super::read_cargo_metadata;

/// Without `bench = false`, Cargo also starts the unit tests of a library or a binary. They refuse
/// criterion's options, such as `--save-baseline`.
#[test]
fn cargo_bench_takes_the_options_of_criterion() {
    let workspace = read_cargo_metadata();
    for package in workspace.workspace_default_packages() {
        let targets = package.targets.iter();
        let with_unit_tests = targets.filter(|target| target.is_lib() || target.is_bin()).count();
        let manifest = std::fs::read_to_string(&package.manifest_path).unwrap();
        let left_out = manifest.lines().filter(|line| *line == "bench = false").count();
        assert_eq!(left_out, with_unit_tests, "{} must set `bench = false`", package.name);
    }
}
