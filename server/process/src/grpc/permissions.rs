//! Which roles may call each rpc.

use crate::tls::CertificateRole::{self, Chat, Gateway, Node, Operator};

const ALL: &[CertificateRole] = &[Node, Gateway, Chat, Operator];

/// The roles that may call each rpc of any server. No role may call an rpc that is not listed.
///
/// `docs/security.md` has the same table, and a test compares them.
const PERMISSIONS: &[(&str, &[CertificateRole])] = &[
    ("/switchboard.v1.SessionService/Claim", &[Gateway, Operator]),
    ("/switchboard.v1.SessionService/Release", &[Gateway, Operator]),
    ("/switchboard.v1.SessionService/Unregister", &[Operator]),
    ("/switchboard.v1.SessionService/ForgetPushToken", &[Chat, Operator]),
    ("/switchboard.v1.SessionService/Locate", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.SessionService/LocateStream", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.SessionService/Watch", &[Chat, Operator]),
    ("/switchboard.v1.MailboxService/Enqueue", &[Chat, Operator]),
    ("/switchboard.v1.MailboxService/EnqueueStream", &[Chat, Operator]),
    ("/switchboard.v1.MailboxService/Fetch", &[Gateway, Operator]),
    ("/switchboard.v1.MailboxService/Ack", &[Gateway, Operator]),
    ("/switchboard.v1.MailboxService/Stat", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.MailboxService/Purge", &[Operator]),
    ("/switchboard.v1.GatewayService/Register", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.GatewayService/KeepAlive", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.GatewayService/Deregister", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.GatewayService/List", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.GatewayService/Watch", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.ClusterService/ShardMap", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.ClusterService/WatchShardMap", &[Gateway, Chat, Operator]),
    ("/switchboard.v1.ClusterService/Status", &[Operator]),
    ("/switchboard.v1.ClusterService/InitCluster", &[Operator]),
    ("/switchboard.v1.ClusterService/ListNodes", &[Operator]),
    ("/switchboard.v1.ClusterService/ListShards", &[Operator]),
    ("/switchboard.v1.ClusterService/TransferLeader", &[Operator]),
    ("/switchboard.v1.ClusterService/Upgrade", &[Operator]),
    ("/switchboard.v1.ClusterService/CompareReplicas", &[Operator]),
    ("/switchboard.v1.ClusterService/Backup", &[Operator]),
    ("/switchboard.v1.ClusterService/Verify", &[Operator]),
    ("/switchboard.v1.ClusterService/AddNode", &[Operator]),
    ("/switchboard.v1.ClusterService/RemoveNode", &[Operator]),
    ("/switchboard.v1.ClusterService/DrainNode", &[Operator]),
    ("/switchboard.v1.ClusterService/PlanRebalance", &[Operator]),
    ("/switchboard.v1.ClusterService/ApplyPlan", &[Operator]),
    ("/switchboard.v1.ClusterService/MoveShard", &[Operator]),
    ("/switchboard.v1.ClusterService/AbortMove", &[Operator]),
    ("/switchboard.v1.ClusterService/ListMoves", &[Operator]),
    ("/switchboard.v1.ClusterService/Probe", &[Operator]),
    ("/switchboard.v1.UserService/Revoke", &[Operator]),
    ("/switchboard.v1.UserService/Erase", &[Operator]),
    ("/switchboard.v1.ApiKeyService/Create", &[Operator]),
    ("/switchboard.v1.ApiKeyService/List", &[Operator]),
    ("/switchboard.v1.ApiKeyService/Revoke", &[Operator]),
    ("/switchboard.v1.KeyService/Publish", &[Gateway, Operator]),
    ("/switchboard.v1.KeyService/Claim", &[Gateway, Operator]),
    ("/switchboard.v1.KeyService/Devices", &[Gateway, Operator]),
    ("/switchboard.v1.KeyService/Remove", &[Gateway, Operator]),
    ("/switchboard.v1.AccessService/Change", &[Gateway, Operator]),
    ("/switchboard.v1.AccessService/Get", &[Gateway, Operator]),
    ("/switchboard.v1.AccessService/Check", &[Gateway, Operator]),
    ("/switchboard.v1.AccessService/Charge", &[Gateway, Operator]),
    ("/switchboard.v1.ReportService/Submit", &[Gateway, Operator]),
    ("/switchboard.v1.ReportService/List", &[Operator]),
    ("/switchboard.v1.ReportService/Remove", &[Operator]),
    ("/switchboard.v1.ValueService/Get", &[Gateway, Operator]),
    ("/switchboard.v1.ValueService/Write", &[Gateway, Operator]),
    ("/switchboard.v1.ValueService/Scan", &[Gateway, Operator]),
    ("/switchboard.v1.ValueService/Watch", &[Node, Operator]),
    ("/switchboard.v1.GatewayEventService/Watch", &[Node, Gateway, Operator]),
    ("/switchboard.v1.GatewayEventService/Changes", &[Gateway, Operator]),
    ("/switchboard.v1.SplitService/Begin", &[Operator]),
    ("/switchboard.v1.SplitService/Abort", &[Operator]),
    ("/switchboard.v1.SplitService/Progress", &[Operator]),
    ("/switchboard.v1.CellService/Change", &[Operator]),
    ("/switchboard.v1.CellService/List", &[Operator]),
    ("/switchboard.v1.CellPeerService/Call", &[Node]),
    ("/switchboard.v1.PeerService/Identify", &[Node]),
    ("/switchboard.v1.PeerService/Join", &[Node]),
    ("/switchboard.v1.PeerService/Exchange", &[Node]),
    ("/switchboard.v1.PeerService/InstallSnapshot", &[Node]),
    ("/switchboard.v1.PeerService/SnapshotOffset", &[Node]),
    ("/switchboard.v1.PeerService/WatchShard", &[Node]),
    ("/switchboard.v1.ChatService/Route", &[Node, Gateway]),
    ("/switchboard.v1.DeliveryService/Deliver", &[Node, Gateway, Chat]),
    ("/switchboard.v1.DrainService/Drain", &[Operator]),
    ("/grpc.health.v1.Health/Check", ALL),
    ("/grpc.health.v1.Health/Watch", ALL),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", ALL),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", ALL),
];

/// The roles that may call the rpc with this path. `None` if there is no such rpc.
pub(super) fn permitted_roles(path: &str) -> Option<&'static [CertificateRole]> {
    PERMISSIONS.iter().find(|(rpc, _)| *rpc == path).map(|(_, roles)| *roles)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fmt::Write as _};

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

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
        let rules: BTreeSet<String> =
            PERMISSIONS.iter().map(|(rpc, _)| (*rpc).to_owned()).collect();
        assert_eq!(rules.len(), PERMISSIONS.len(), "each rpc has one rule");
        assert_eq!(rules, rpcs);
    }

    /// The rows of the table in the documentation. Consecutive rpcs of one service share a row if
    /// they have the same roles.
    fn render_table_rows() -> String {
        let mut rows: Vec<(&str, Vec<&str>, &[CertificateRole])> = Vec::new();
        for (path, roles) in PERMISSIONS {
            let (service, rpc) = path.trim_start_matches('/').rsplit_once('/').unwrap();
            let service = service.rsplit('.').next().unwrap();
            match rows.last_mut() {
                Some((last, rpcs, same)) if *last == service && same == roles => {
                    if !rpcs.contains(&rpc) {
                        rpcs.push(rpc);
                    }
                }
                _ => rows.push((service, vec![rpc], roles)),
            }
        }
        let mut text = String::new();
        for (service, rpcs, roles) in rows {
            let roles: Vec<_> = roles.iter().map(|role| role.as_str()).collect();
            writeln!(text, "| {service} | {} | {} |", rpcs.join(", "), roles.join(", ")).unwrap();
        }
        text
    }

    #[test]
    fn the_documentation_has_the_same_table() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/security.md");
        let page = std::fs::read_to_string(page).unwrap();
        let rows = render_table_rows();
        assert!(page.contains(&rows), "docs/security.md must contain:\n{rows}");
    }
}
