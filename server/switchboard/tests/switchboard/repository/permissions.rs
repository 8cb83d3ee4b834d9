//! Checks the tables that say which roles may call each rpc.

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::FileDescriptorSet;
use switchboard_api::rpc::split_path;
use switchboard_process::grpc::Permission;

fn list_permissions() -> Vec<Permission> {
    [
        switchboard_store::NODE_PERMISSIONS,
        switchboard_store::MESSAGING_PERMISSIONS,
        switchboard_store::ADMIN_PERMISSIONS,
        switchboard_chat::PERMISSIONS,
        switchboard_gateway::DELIVERY_PERMISSIONS,
        switchboard_gateway::DRAIN_PERMISSIONS,
        switchboard_process::grpc::STANDARD_PERMISSIONS,
    ]
    .concat()
}

#[test]
fn every_rpc_has_a_rule() {
    let descriptors = [
        switchboard_api::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut rpcs = BTreeSet::new();
    for bytes in descriptors {
        for file in FileDescriptorSet::decode(bytes).unwrap().file {
            for service in &file.service {
                let service_path = format!("/{}.{}", file.package(), service.name());
                let methods = service.method.iter();
                rpcs.extend(methods.map(|rpc| format!("{service_path}/{}", rpc.name())));
            }
        }
    }
    let permissions = list_permissions();
    let rules: BTreeSet<String> = permissions.iter().map(|rule| rule.path.to_owned()).collect();
    assert_eq!(rules.len(), permissions.len(), "each rpc has one rule");
    assert_eq!(rules, rpcs);
}

#[test]
fn the_documentation_has_the_same_table() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/security.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, table) = page.split_once("| service | methods | roles |\n|---|---|---|\n").unwrap();
    let mut documented = BTreeSet::new();
    for row in table.lines().take_while(|line| !line.is_empty()) {
        let cells: Vec<_> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [service, methods, roles] = cells[..] else { panic!("not three cells: {row}") };
        documented.extend(methods.split(", ").map(|rpc| format!("{service} | {rpc} | {roles}")));
    }
    let describe = |rule: Permission| {
        let (service, rpc) = split_path(rule.path);
        let roles: Vec<_> = rule.roles.iter().map(|role| role.as_str()).collect();
        format!("{} | {rpc} | {}", service.rsplit('.').next().unwrap(), roles.join(", "))
    };
    let declared: BTreeSet<_> = list_permissions().into_iter().map(describe).collect();
    let missing: Vec<_> = declared.difference(&documented).collect();
    let outdated: Vec<_> = documented.difference(&declared).collect();
    assert!(
        missing.is_empty() && outdated.is_empty(),
        "docs/security.md lacks {missing:?} and must not contain {outdated:?}"
    );
}
