//! A restored backup has all its messages, and new positions are higher than all positions of the
//! old cluster.

use switchboard_engine::{
    CheckpointError, ImportError, Rules,
    internal::{
        GatewayKind, InitCluster, META_GROUP, Placement, RegisterGateway, Reply, Restoration,
        SetNode, SetPlacement, Shard, ShardOptions,
    },
};

use super::support::{
    GROUP, LogDriver, TestReplica, claim, claim_reply, device, enqueue, enqueue_reply,
};

pub(super) fn export_shard(shard: &Shard) -> Vec<u8> {
    let mut bytes = Vec::new();
    shard.export(&mut bytes).expect("exported");
    bytes
}

pub(super) fn restoration(generation: u8) -> Restoration {
    Restoration { generation, membership: b"members".as_slice().into(), cluster_id: [9; 16] }
}

#[test]
fn a_restored_shard_has_every_message_and_hands_out_higher_positions() {
    let from = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&from], Rules::default());
    let bob = device("bob", 1);
    for n in 0..20 {
        driver.propose_one(&[&from], enqueue("bob", 1, n, format!("message {n}")));
    }
    let bytes = export_shard(&from.shard);
    let (header, stats) = Shard::verify_export(GROUP, &mut &bytes[..]).expect("an intact export");
    assert_eq!((header.at, header.generation), (from.shard.applied(), 0));
    assert_eq!((stats.users, stats.messages), (1, 20));

    // These positions were assigned after the backup. The restored shard does not know them, but
    // clients do.
    let lost =
        enqueue_reply(driver.propose_one(&[&from], enqueue("bob", 1, 99, "after the backup")));
    let lost_epoch = claim_reply(driver.propose_one(&[&from], claim(&bob, 1))).epoch;

    let to = TestReplica::new(2, ShardOptions::default());
    to.shard.restore(&mut &bytes[..], &restoration(1)).expect("restored");
    let to = to.reopen_after_power_cut();
    assert_eq!(to.fetch(&bob).messages.len(), 20);
    for (found, n) in to.fetch(&bob).messages.iter().zip(0..) {
        assert_eq!(found.body, format!("message {n}").as_bytes());
    }
    let membership = to.shard.membership().expect("members");
    assert_eq!((Some(membership.0), &membership.1[..]), (header.at, &b"members"[..]));

    driver.continue_after(&to);
    let next = enqueue_reply(driver.propose_one(&[&to], enqueue("bob", 1, 100, "the next")));
    assert!(next.stored[0].seq > lost.stored[0].seq);
    assert!(claim_reply(driver.propose_one(&[&to], claim(&bob, 1))).epoch > lost_epoch);
}

#[test]
fn a_restored_meta_group_has_no_nodes_and_higher_incarnations() {
    let from = TestReplica::of_group(3, META_GROUP);
    let mut driver = LogDriver::new();
    let init = InitCluster { cluster_id: [1; 16], shards: 4, generation: 3 };
    driver.propose_one(&[&from], switchboard_engine::internal::Command::InitCluster(init));
    let set = SetNode { node_id: 1, address: "a:1".to_owned(), disk_id: [1; 16] };
    driver.propose_one(&[&from], switchboard_engine::internal::Command::SetNode(set));
    let placed = SetPlacement { shard: 2, replicas: vec![1] };
    driver.propose_one(&[&from], switchboard_engine::internal::Command::SetPlacement(placed));
    from.shard.meta(|meta| assert!(!meta.placement().may_have_replica(2, 7)));
    let register = || {
        switchboard_engine::internal::Command::RegisterGateway(RegisterGateway {
            name: "gateway".to_owned(),
            address: "g:1".to_owned(),
            kind: GatewayKind::Gateway,
        })
    };
    let registered = |reply| match reply {
        Reply::Registered(registered) => registered,
        other => panic!("{other:?}"),
    };
    let before = registered(driver.propose_one(&[&from], register()));
    let bytes = export_shard(&from.shard);
    let later = registered(driver.propose_one(&[&from], register()));

    let to = TestReplica::of_group(4, META_GROUP);
    to.shard.restore(&mut &bytes[..], &restoration(4)).expect("restored");
    to.shard.meta(|meta| {
        assert_eq!(meta.cluster().map(|c| (c.cluster_id, c.shards)), Some(([9; 16], 4)));
        assert_eq!(meta.nodes().count(), 0);
        // The placement of the old cluster must not remove a replica of the new one.
        assert_eq!(meta.placement(), &Placement::default());
        assert!(meta.placement().may_have_replica(2, 7));
        assert!(meta.has_ended(before.gateway_id, before.incarnation));
    });
    driver.continue_after(&to);
    let again = registered(driver.propose_one(&[&to], register()));
    assert_eq!(again.gateway_id, before.gateway_id);
    assert!(again.incarnation > later.incarnation);
}

#[test]
fn a_restoration_without_a_higher_generation_or_into_a_used_group_is_refused() {
    let from = TestReplica::new(5, ShardOptions::default());
    LogDriver::initialize(&[&from], Rules::default());
    let bytes = export_shard(&from.shard);
    let to = TestReplica::new(6, ShardOptions::default());
    for generation in [0, 128] {
        let refused = to.shard.restore(&mut &bytes[..], &restoration(generation));
        assert!(matches!(refused, Err(ImportError::Generation { .. })), "{refused:?}");
    }
    let refused = from.shard.restore(&mut &bytes[..], &restoration(1));
    assert!(matches!(refused, Err(ImportError::Behind { .. })), "{refused:?}");
}

/// Repeats the restore and the import with one more free block on the disk each time, until they
/// succeed.
#[test]
fn a_restore_or_import_on_a_full_disk_leaves_no_files() {
    let from = TestReplica::new(8, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&from], Rules::default());
    for n in 0..20 {
        driver.propose_one(&[&from], enqueue("bob", 1, n, vec![n as u8; 5_000]));
    }
    let bytes = export_shard(&from.shard);
    let list_files_without_log = |replica: &TestReplica| -> Vec<_> {
        let paths = replica.files.paths().into_iter();
        paths.filter(|path| path.extension().is_none_or(|end| end != "log")).collect()
    };
    let restore = |to: &Shard| to.restore(&mut &bytes[..], &restoration(1));
    let import = |to: &Shard| to.import(&mut &bytes[..]);
    for attempt in [&restore as &dyn Fn(&Shard) -> Result<(), ImportError>, &import] {
        let to = TestReplica::new(9, ShardOptions::default());
        let before = list_files_without_log(&to);
        let mut refused = 0;
        for room in (0..).step_by(4_096) {
            to.files.set_capacity(Some(to.files.used() + room));
            if attempt(&to.shard).is_ok() {
                break;
            }
            assert_eq!(list_files_without_log(&to), before, "after {room} bytes");
            refused += 1;
        }
        assert!(refused > bytes.len() / 4_096, "only {refused} attempts failed");
        assert_eq!(to.fetch(&device("bob", 1)).messages.len(), 20);
    }
}

/// If a checkpoint record were appended after the group is dropped, the group's next replica would
/// take it for its own.
#[test]
fn a_replica_that_is_being_removed_refuses_checkpoints_and_imports() {
    let replica = TestReplica::new(7, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bytes = export_shard(&replica.shard);
    driver.propose_one(&[&replica], enqueue("bob", 1, 1, "a message"));
    let before = replica.shard.checkpoint_meta().map(|meta| meta.at);
    replica.shard.begin_removal();
    let refused = replica.shard.checkpoint();
    assert!(matches!(refused, Err(CheckpointError::Ended)), "{refused:?}");
    let refused = replica.shard.import(&mut &bytes[..]);
    assert!(matches!(refused, Err(ImportError::Checkpoint(CheckpointError::Ended))), "{refused:?}");
    assert_eq!(replica.shard.checkpoint_meta().map(|meta| meta.at), before);
}
