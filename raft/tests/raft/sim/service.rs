//! Serves the requests of clients on a node, as the store's service does.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::internal::{Ack, Claim, Enqueue, Release};
use switchboard_engine::{
    CommandStatus, DeviceId, GroupId, MessageKind,
    internal::{Command, Reply},
};
use switchboard_histories::{ClientAction, ClientOutcome};
use switchboard_raft::{Consistency, Group, Node, ProposeError, shard_of};

use crate::sim::clients::{ClientRequest, RequestResult};

pub fn device(user: usize) -> DeviceId {
    DeviceId::new(format!("user-{user}"), 1)
}

fn message_id(number: u64) -> [u8; 16] {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_le_bytes());
    id
}

fn message_number(id: [u8; 16]) -> u64 {
    u64::from_le_bytes(id[..8].try_into().expect("eight bytes"))
}

/// The group that has a key before any split.
pub fn first_group_of(key: &[u8]) -> GroupId {
    shard_of(key, 2) + 1
}

/// Runs without splits have no shard table. With `is_outdated`, the request goes to the group that
/// had the key at first.
pub fn find_replica(node: &Node, key: &[u8], is_outdated: bool) -> Option<Arc<Group>> {
    let has_table = node.meta().shard().meta(|meta| meta.original_shards()) > 0;
    if has_table && !is_outdated { node.shard_for(key) } else { node.group(first_group_of(key)) }
}

pub async fn serve(node: Node, request: ClientRequest) -> RequestResult {
    let user = device(request.user).user;
    let Some(group) = find_replica(&node, &user, request.number % 4 == 1) else {
        return RequestResult::NotLeader(None);
    };
    match request.action {
        ClientAction::Fetch | ClientAction::Locate => {
            if group.barrier(Consistency::Linearizable).await.is_err() {
                return RequestResult::NotLeader(group.leader());
            }
            let result = serve_read(&group, &request);
            if group.owns(&user) { result } else { RequestResult::NotLeader(None) }
        }
        _ => serve_write(&group, &request).await,
    }
}

fn serve_read(group: &Group, request: &ClientRequest) -> RequestResult {
    let device = device(request.user);
    if request.action == ClientAction::Locate {
        let located = group.shard().locate(&device.user);
        let session = located.sessions.first().map(|s| (s.epoch, s.connection_id));
        return RequestResult::Done(ClientOutcome::Located { session });
    }
    match group.shard().fetch(&device, 0, usize::MAX, usize::MAX) {
        Ok(page) if page.more => RequestResult::Unknown,
        Ok(page) => {
            let messages = page.messages.iter();
            let messages = messages.map(|m| (m.seq, message_number(m.message_id))).collect();
            RequestResult::Done(ClientOutcome::Fetched { messages })
        }
        // The disk failed, or the message is damaged. Other checks find both errors.
        Err(_) => RequestResult::Unknown,
    }
}

async fn serve_write(group: &Group, request: &ClientRequest) -> RequestResult {
    let Ok(replies) = group.propose(vec![to_command(request)]) else {
        return RequestResult::NotLeader(None);
    };
    let replies = match replies.await {
        Ok(replies) => replies,
        Err(ProposeError::NotLeader { leader }) => return RequestResult::NotLeader(leader),
        Err(ProposeError::OutcomeUnknown) => return RequestResult::Unknown,
        Err(ProposeError::Stopped | ProposeError::Refused { .. }) => {
            return RequestResult::NotLeader(None);
        }
    };
    let outcome = match &replies[0] {
        Reply::Enqueued(reply) if reply.status == CommandStatus::Ok => {
            let stored = reply.stored[0];
            let session = reply.sessions.first().map(|s| (s.epoch, s.connection_id));
            ClientOutcome::Enqueued { seq: stored.seq, prev_seq: stored.prev_seq, session }
        }
        Reply::Enqueued(reply) if reply.status == CommandStatus::Duplicate => {
            ClientOutcome::Duplicate
        }
        Reply::Claimed(reply) if reply.status != CommandStatus::Unavailable => {
            ClientOutcome::Claimed { epoch: reply.epoch, backlog: reply.backlog, tail: reply.tail }
        }
        Reply::Released(reply) if reply.status != CommandStatus::Unavailable => {
            ClientOutcome::Released { fenced: reply.status == CommandStatus::Fenced }
        }
        Reply::Acked(reply) if reply.status != CommandStatus::Unavailable => {
            ClientOutcome::Acked { removed: Some(reply.removed.into()) }
        }
        // The shard is not initialized yet or has handed the user over, so nothing was done.
        _ => return RequestResult::NotLeader(None),
    };
    RequestResult::Done(outcome)
}

fn to_command(request: &ClientRequest) -> Command {
    let device = device(request.user);
    match request.action {
        ClientAction::Enqueue { message } => Command::Enqueue(Enqueue {
            to_user: device.user,
            to_device: 1,
            message_id: message_id(message),
            from: DeviceId::new(format!("sender-{}", request.client), 1),
            ttl_ms: 0,
            kind: MessageKind::Content,
            body: Bytes::from(vec![b'x'; 200]),
        }),
        ClientAction::Claim { connection } => Command::Claim(Claim {
            device,
            gateway_id: 1,
            incarnation: 1,
            connection_id: connection,
            push_token: Bytes::new(),
        }),
        ClientAction::Release { epoch } => Command::Release(Release { device, epoch }),
        ClientAction::Ack { epoch, up_to_seq } => {
            Command::Ack(Ack { device, epoch, up_to_seq, seqs: Vec::new() })
        }
        // `Stat` is not among the actions of these clients, and the others are reads.
        ClientAction::Fetch | ClientAction::Locate | ClientAction::Stat => Command::Tick,
    }
}
