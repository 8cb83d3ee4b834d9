//! Checks which crates of the workspace may depend on which.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::DependencyKind;

use super::read_cargo_metadata;

/// For each crate, the workspace crates allowed in its `[dependencies]`. Names omit the prefix
/// `switchboard-`.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("switchboard-engine", &[]),
    ("switchboard-tasks", &[]),
    ("switchboard-raft", &["engine", "tasks"]),
    ("switchboard-controller", &["engine", "raft", "tasks"]),
    ("switchboard-api", &[]),
    ("switchboard-core", &["api"]),
    ("switchboard-transport", &[]),
    ("switchboard-wire", &["api", "engine"]),
    ("switchboard-sdk", &["api", "tasks", "transport", "engine", "wire"]),
    ("switchboard-device", &["api", "core", "transport"]),
    ("switchboard-messenger", &["api", "core", "device"]),
    ("switchboard-bindings", &["api", "core", "device", "messenger"]),
    ("switchboard-accounts", &["api", "core", "engine"]),
    ("switchboard-histories", &["api"]),
    ("switchboard-service", &["api", "tasks", "transport"]),
    ("switchboard-process", &["api", "service", "transport"]),
    ("switchboard-node", &["api", "engine", "raft", "service", "transport", "wire"]),
    ("switchboard-redis", &["allocator", "api", "engine", "node", "process", "raft", "transport"]),
    ("switchboard-messaging", &["api", "engine", "node", "raft", "service", "transport", "wire"]),
    ("switchboard-http", &["api", "engine", "messaging", "node", "process", "transport", "wire"]),
    (
        "switchboard-admin",
        &[
            "api",
            "controller",
            "engine",
            "messaging",
            "node",
            "raft",
            "service",
            "transport",
            "wire",
        ],
    ),
    (
        "switchboard-store",
        &[
            "admin",
            "api",
            "engine",
            "http",
            "messaging",
            "node",
            "process",
            "raft",
            "redis",
            "transport",
            "wire",
        ],
    ),
    (
        "switchboard-replicated",
        &["admin", "api", "engine", "node", "raft", "sdk", "service", "transport"],
    ),
    ("switchboard-gateway", &["api", "transport", "sdk", "process"]),
    ("switchboard-chat", &["api", "transport", "sdk", "process"]),
    ("switchboard-pipe", &["api", "engine"]),
    ("switchboard-loadgen", &["api", "transport", "sdk", "device", "process"]),
    ("switchboard-output", &["engine", "api", "sdk", "process"]),
    (
        "switchboard-terminal",
        &["api", "transport", "core", "device", "messenger", "process", "output"],
    ),
    ("switchboard-import", &["api", "engine", "output", "process", "sdk", "store"]),
    ("switchboard-allocator", &[]),
    ("switchboard", &["allocator", "cli"]),
    (
        "switchboard-cli",
        &[
            "engine",
            "api",
            "transport",
            "core",
            "sdk",
            "device",
            "process",
            "store",
            "gateway",
            "chat",
            "pipe",
            "loadgen",
            "output",
            "import",
            "terminal",
        ],
    ),
    ("switchboard-harness", &["api", "sdk", "loadgen"]),
    ("switchboard-plot", &[]),
    (
        "switchboard-campaign",
        &["engine", "api", "sdk", "device", "messenger", "harness", "histories", "loadgen", "plot"],
    ),
    (
        "switchboard-simulation",
        &[
            "engine",
            "api",
            "sdk",
            "device",
            "process",
            "store",
            "gateway",
            "chat",
            "campaign",
            "harness",
            "histories",
        ],
    ),
    (
        "switchboard-benches",
        &[
            "engine",
            "api",
            "sdk",
            "device",
            "messenger",
            "harness",
            "loadgen",
            "plot",
            "campaign",
            "allocator",
        ],
    ),
];

/// Crates for networks, clocks and random numbers. The engine must be deterministic and
/// synchronous.
const FORBIDDEN_IN_ENGINE: &[&str] =
    &["tokio", "tonic", "prost", "openraft", "chrono", "rand", "metrics"];

/// Returns each crate's dependencies, excluding dev-dependencies, and the names of the workspace
/// members.
fn dependency_graph() -> (BTreeMap<String, BTreeSet<String>>, BTreeSet<String>) {
    let metadata = read_cargo_metadata();
    let members: BTreeSet<String> =
        metadata.workspace_packages().iter().map(|package| package.name.to_string()).collect();
    let graph = metadata
        .packages
        .iter()
        .map(|package| {
            let dependencies =
                package.dependencies.iter().filter(|dep| dep.kind != DependencyKind::Development);
            (package.name.to_string(), dependencies.map(|dep| dep.name.clone()).collect())
        })
        .collect();
    (graph, members)
}

#[test]
fn crates_depend_in_one_direction_only() {
    let (graph, members) = dependency_graph();
    for (name, allowed) in ALLOWED_DEPENDENCIES {
        let dependencies =
            graph.get(*name).unwrap_or_else(|| panic!("{name} is not in the workspace"));
        for dependency in dependencies.intersection(&members) {
            let short_name = dependency.trim_start_matches("switchboard-");
            assert!(allowed.contains(&short_name), "{name} must not depend on {dependency}");
        }
    }
}

#[test]
fn a_crate_that_can_be_published_needs_no_private_one() {
    let metadata = read_cargo_metadata();
    let (graph, _) = dependency_graph();
    // `publish = false` is an empty list of registries.
    let (private, public): (Vec<_>, Vec<_>) = metadata
        .workspace_packages()
        .into_iter()
        .partition(|package| package.publish.as_ref().is_some_and(Vec::is_empty));
    for package in public {
        let dependencies = &graph[package.name.as_str()];
        let needed = private.iter().find(|private| dependencies.contains(private.name.as_str()));
        assert_eq!(needed.map(|needed| &needed.name), None, "{} needs it", package.name);
    }
}

#[test]
fn no_crate_in_the_folder_client_depends_on_one_in_the_folder_server() {
    let metadata = read_cargo_metadata();
    let client = metadata.workspace_root.join("client");
    let server = metadata.workspace_root.join("server");
    for package in metadata.workspace_packages() {
        if !package.manifest_path.starts_with(&client) {
            continue;
        }
        for dependency in &package.dependencies {
            let is_for_tests = dependency.kind == DependencyKind::Development;
            let is_server = dependency.path.as_ref().is_some_and(|path| path.starts_with(&server));
            assert!(
                is_for_tests || !is_server,
                "{} must not depend on {}",
                package.name,
                dependency.name
            );
        }
    }
}

#[test]
fn gateways_chats_and_clients_do_not_depend_on_the_store() {
    let (graph, members) = dependency_graph();
    for name in [
        "switchboard-gateway",
        "switchboard-chat",
        "switchboard-device",
        "switchboard-sdk",
        "switchboard-loadgen",
    ] {
        let mut found = BTreeSet::new();
        let mut remaining = vec![name.to_owned()];
        while let Some(next) = remaining.pop() {
            let dependencies = graph.get(&next).into_iter().flatten();
            let new = dependencies
                .filter(|dep| members.contains(*dep) && found.insert((*dep).clone()))
                .cloned();
            remaining.extend(new);
        }
        // The SDK takes `AsyncValues` from the engine.
        for store in ["switchboard-node", "switchboard-raft"] {
            assert!(!found.contains(store), "{name} depends on {store} through one of {found:?}");
        }
    }
}

#[test]
fn the_engine_uses_no_network_clock_or_random_numbers() {
    let (graph, _) = dependency_graph();
    for name in FORBIDDEN_IN_ENGINE {
        let is_used = graph["switchboard-engine"].contains(*name);
        assert!(!is_used, "switchboard-engine must not depend on {name}");
    }
}

#[test]
fn embedded_peers_of_benchmarks_are_not_in_the_default_build() {
    let metadata = read_cargo_metadata();
    let default_packages = metadata.workspace_default_packages();
    let defaults: Vec<_> =
        default_packages.iter().map(|package| package.name.to_string()).collect();
    let not_default: BTreeSet<_> = metadata
        .workspace_packages()
        .iter()
        .map(|package| package.name.to_string())
        .filter(|name| !defaults.contains(name))
        .collect();
    let expected =
        "accounts benches bindings campaign fuzz harness histories plot replicated simulation"
            .split(' ');
    assert_eq!(not_default, expected.map(|name| format!("switchboard-{name}")).collect());
    let (graph, _) = dependency_graph();
    for (name, dependencies) in graph.iter().filter(|(name, _)| *name != "switchboard-benches") {
        for peer in ["switchboard-benches", "dashmap", "fjall", "redb", "scc"] {
            assert!(!dependencies.contains(peer), "{name} must not depend on {peer}");
        }
    }
}

#[test]
fn only_one_crate_depends_on_openraft() {
    let (graph, members) = dependency_graph();
    let users: Vec<_> = members
        .iter()
        .filter(|name| graph[*name].contains("openraft"))
        .map(String::as_str)
        .collect();
    assert_eq!(users, ["switchboard-raft"]);
}
