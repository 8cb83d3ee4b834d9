//! Helpers for tests with one node: a simulated disk, commands, and mailbox contents.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::internal::{Ack, Claim, Enqueue};
use switchboard_engine::{
    CommandStatus, DeviceId, LogId, ManualClock, MessageKind,
    internal::{Command, Reply},
};
use switchboard_raft::{Group, Node, NodeOptions};

/// The Unix time at which every test starts.
pub(crate) const START_MS: u64 = 1_700_000_000_000;

/// A simulated disk. Which unsynced writes survive a crash depends on `seed`.
pub(crate) fn sim_disk(seed: u64) -> SimFiles {
    SimFiles::new(seed)
}

pub(crate) fn options(disk: &SimFiles) -> NodeOptions {
    let mut options = NodeOptions::new("/data", 1, "127.0.0.1:7400");
    options.files = Arc::new(disk.clone());
    options.clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    // The simulated disk is in memory, so keep it small.
    options.log.segment_bytes = switchboard_raft::limits::SEGMENT_BYTES_MIN;
    options
}

pub(crate) async fn open_node(disk: &SimFiles) -> Node {
    Node::open(options(disk)).await.expect("opens")
}

pub(crate) fn claim(user: &str, connection_id: u64) -> Command {
    Command::Claim(Claim {
        device: device(user),
        gateway_id: 1,
        incarnation: 1,
        connection_id,
        push_token: Bytes::new(),
    })
}

pub(crate) fn enqueue(user: &str, number: u64, body: &str) -> Command {
    let mut message_id = [0; 16];
    message_id[..8].copy_from_slice(&number.to_le_bytes());
    Command::Enqueue(Enqueue {
        to_user: Bytes::copy_from_slice(user.as_bytes()),
        to_device: 1,
        message_id,
        from: DeviceId::new("sender", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: Bytes::copy_from_slice(body.as_bytes()),
    })
}

pub(crate) fn ack(user: &str, up_to_seq: u64) -> Command {
    Command::Ack(Ack { device: device(user), epoch: 0, up_to_seq, seqs: Vec::new() })
}

pub(crate) fn device(user: &str) -> DeviceId {
    DeviceId::new(user.as_bytes().to_vec(), 1)
}

pub(crate) fn status(reply: &Reply) -> CommandStatus {
    match reply {
        Reply::Done(status) | Reply::Ended(status) => *status,
        Reply::Claimed(reply) => reply.status,
        Reply::Released(reply) => reply.status,
        Reply::Unregistered(reply) => reply.status,
        Reply::Revoked(reply) => reply.status,
        Reply::Erased(reply) => reply.status,
        Reply::Swept(_) => CommandStatus::Ok,
        Reply::KeyClaimed(reply) => reply.status,
        Reply::Enqueued(reply) => reply.status,
        Reply::Acked(reply) => reply.status,
        Reply::Purged(reply) => reply.status,
        Reply::Registered(reply) => reply.status,
        other => panic!("{other:?} has no status"),
    }
}

/// The hash of a group's state, without the log id. A new leader appends a blank entry, which
/// changes the log id but not the state.
pub(crate) fn state_hash(group: &Group) -> u128 {
    let (_, hash): (LogId, u128) = group.shard().state_hash();
    hash
}

fn fetch(group: &Group, user: &str) -> Vec<(u64, String)> {
    let page = group.shard().fetch(&device(user), 0, 1_000, 1 << 20).expect("readable");
    page.messages
        .iter()
        .map(|message| (message.seq, String::from_utf8_lossy(&message.body).into_owned()))
        .collect()
}

/// The seqs of the messages in a user's mailbox.
pub(crate) fn fetch_seqs(group: &Group, user: &str) -> Vec<u64> {
    fetch(group, user).into_iter().map(|(seq, _)| seq).collect()
}

/// The bodies of the messages in a user's mailbox.
pub(crate) fn fetch_bodies(group: &Group, user: &str) -> Vec<String> {
    fetch(group, user).into_iter().map(|(_, body)| body).collect()
}
