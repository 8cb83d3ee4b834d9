//! Sends and receives snapshots. A snapshot is sent in chunks over a connection of
//! its own, at a bounded rate.
//!
//! Snapshots are read and written on threads that may block. Only a few chunks are in memory. A
//! snapshot is installed once it is complete and the engine has checked it. If a transfer is
//! interrupted, the receiver keeps the received part for a while, at most one per group. Before the
//! sender tries again, it asks the receiver for the offset at which to continue.

use std::{
    collections::BTreeMap,
    io::{self, Read as _},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use switchboard_api::v1::install_snapshot_request::Urgency as WireUrgency;
use switchboard_api::{limits::GRPC_MESSAGE_BYTES_MAX, v1};
use switchboard_engine::GroupId;
use switchboard_engine::internal::budget::{Urgency, exclude_wait};
use switchboard_raft::limits::CATCH_UP_ABSENCE_MAX;
use switchboard_raft::{
    Node, PartialSnapshot, RaftVote, SnapshotFile, SnapshotReservation, decode_vote, encode_vote,
};
use switchboard_service::tasks::BackgroundTasks;
use switchboard_transport::IncomingMessages;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::link::PeerTarget;
use crate::{errors, limits};

/// A received part is deleted after this time, because its sender has given up by then. It takes disk
/// space, and may have data that is erased later.
const PARTIAL_SNAPSHOT_AGE_MAX: Duration = CATCH_UP_ABSENCE_MAX.saturating_mul(2);

/// Identifies a snapshot by the sender's `run_id` and a sequence number within that run.
pub(crate) type SnapshotId = (u64, u64);

/// Snapshots received in part, one per group. The lock is held for one look-up or change.
#[derive(Clone, Default)]
pub(crate) struct PartialSnapshots(Arc<Mutex<BTreeMap<GroupId, (SnapshotId, PartialSnapshot)>>>);

impl PartialSnapshots {
    /// How many bytes of a snapshot this node has received.
    pub(crate) fn offset(&self, group: GroupId, id: SnapshotId) -> u64 {
        let partials = self.0.lock();
        let partial = partials.get(&group).filter(|(known, _)| *known == id);
        partial.map_or(0, |(_, partial)| partial.bytes())
    }

    /// Removes the partial snapshot of a group. Returns it only if the sender can continue it: it
    /// must have this `id` and end at `offset`.
    fn take(&self, group: GroupId, id: SnapshotId, offset: u64) -> Option<PartialSnapshot> {
        let (known, partial) = self.0.lock().remove(&group)?;
        (known == id && partial.bytes() == offset).then_some(partial)
    }

    /// Keeps a partial snapshot until it is continued or replaced, or is too old.
    fn insert(
        &self,
        group: GroupId,
        id: SnapshotId,
        partial: PartialSnapshot,
        tasks: &BackgroundTasks,
    ) {
        let offset = partial.bytes();
        self.0.lock().insert(group, (id, partial));
        let partials = Arc::downgrade(&self.0);
        tasks.start_once("snapshot_expiry", async move {
            tokio::time::sleep(PARTIAL_SNAPSHOT_AGE_MAX).await;
            let Some(partials) = partials.upgrade() else { return };
            let is_unchanged =
                |_: &GroupId, (known, partial): &mut (SnapshotId, PartialSnapshot)| {
                    *known == id && partial.bytes() == offset
                };
            let expired = partials.lock().extract_if(group..=group, is_unchanged).next();
            tokio::task::spawn_blocking(move || drop(expired));
        });
    }
}

/// Sends a snapshot, waits until the receiver has installed it, and returns the receiver's vote.
pub(super) async fn send(
    target: PeerTarget,
    group: GroupId,
    vote: RaftVote,
    sender_run: u64,
    snapshot: SnapshotFile,
) -> Result<RaftVote, Status> {
    let channel = target
        .endpoint()
        .map_err(|error| Status::internal(error.to_string()))?
        .connect()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = v1::peer_service_client::PeerServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let hello = Some(target.current_hello());
    let number = snapshot.number();
    let request =
        v1::SnapshotOffsetRequest { hello: hello.clone(), group, sender_life: sender_run, number };
    // Without an answer, the whole snapshot is sent.
    let offset = timeout(limits::PEER_CONNECT_TIMEOUT, client.snapshot_offset(request)).await;
    let offset = offset.ok().and_then(Result::ok).map_or(0, |offset| offset.into_inner().offset);
    let vote = encode_vote(&vote);
    let header = v1::InstallSnapshotRequest {
        hello,
        group,
        vote,
        sender_life: sender_run,
        number,
        offset,
        size: snapshot.size(),
        urgency: encode_urgency(snapshot.urgency()).into(),
        ..Default::default()
    };
    let (messages, receiver) = mpsc::channel(limits::SNAPSHOT_CHUNKS_AHEAD_MAX);
    let sending = tokio::spawn(send_chunks(header, snapshot, messages));
    let response = client.install_snapshot(ReceiverStream::new(receiver)).await;
    // The receiver may respond with an error before it has read everything.
    sending.abort();
    decode_vote(&response?.into_inner().vote).map_err(|error| Status::internal(error.to_string()))
}

/// Sends the header and the file, at no more than `SNAPSHOT_BYTES_PER_S`. If the file cannot be
/// read, the stream ends without the last message, and the receiver does not install the snapshot.
async fn send_chunks(
    header: v1::InstallSnapshotRequest,
    snapshot: SnapshotFile,
    messages: mpsc::Sender<v1::InstallSnapshotRequest>,
) {
    let offset = header.offset;
    if messages.send(header).await.is_err() {
        return;
    }
    let (chunks, mut read_chunks) = mpsc::channel::<io::Result<Bytes>>(1);
    tokio::task::spawn_blocking(move || read_file(&snapshot, offset, &chunks));
    let started = Instant::now();
    let mut sent = 0_u64;
    while let Some(chunk) = read_chunks.recv().await {
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(error) => {
                tracing::warn!(%error, "snapshot cannot be read, and will be exported again");
                return;
            }
        };
        sent += chunk.len() as u64;
        let last = chunk.is_empty();
        let message = v1::InstallSnapshotRequest { chunk, last, ..Default::default() };
        if messages.send(message).await.is_err() {
            return;
        }
        let due_ms = sent.saturating_mul(1_000) / limits::SNAPSHOT_BYTES_PER_S;
        tokio::time::sleep_until(started + Duration::from_millis(due_ms)).await;
    }
}

/// Reads the file from `offset` into `chunks`. Ends with an empty chunk at EOF, or with an error.
fn read_file(snapshot: &SnapshotFile, offset: u64, chunks: &mpsc::Sender<io::Result<Bytes>>) {
    let mut reader = match snapshot.reader_from(offset) {
        Ok(reader) => reader,
        Err(error) => {
            // Sending fails if the transfer has ended meanwhile.
            let _ = chunks.blocking_send(Err(error));
            return;
        }
    };
    loop {
        let mut chunk = Vec::with_capacity(limits::SNAPSHOT_CHUNK_BYTES);
        let read = (&mut reader).take(limits::SNAPSHOT_CHUNK_BYTES as u64).read_to_end(&mut chunk);
        let is_last = !matches!(read, Ok(1..));
        if chunks.blocking_send(read.map(|_| chunk.into())).is_err() || is_last {
            return;
        }
    }
}

/// Receives and installs a snapshot. The caller has checked the sender.
pub(crate) async fn receive(
    node: &Node,
    partial_snapshots: &PartialSnapshots,
    header: v1::InstallSnapshotRequest,
    mut messages: IncomingMessages<v1::InstallSnapshotRequest>,
) -> Result<v1::InstallSnapshotResponse, Status> {
    let v1::InstallSnapshotRequest {
        group: group_id,
        sender_life: sender_run,
        number,
        offset,
        size,
        ..
    } = header;
    let group = node.group(group_id);
    let id = (sender_run, number);
    let group = group.ok_or_else(errors::not_initialized)?;
    let vote = decode_vote(&header.vote).map_err(|error| errors::invalid_peer_message(&error))?;
    let urgency = decode_urgency(header.urgency());
    let budget = node.log().budget().clone();
    let tasks = node.options().tasks.clone();
    let node = node.clone();
    let partials = partial_snapshots.clone();
    let replica = group.clone();
    // The room is checked last. Until then, another snapshot of this group may take it.
    let prepare = move || {
        let partial = match partials.take(group_id, id, offset) {
            Some(partial) => Ok(partial),
            None if offset == 0 => node.begin_snapshot(&replica, urgency),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        let partial = partial.map_err(|error| errors::invalid_peer_message(&error))?;
        let reserved = replica.reserve_snapshot_room(size, offset);
        Ok::<_, Status>((partial, reserved.map_err(|error| errors::no_room_for_snapshot(&error))?))
    };
    let prepared = tokio::task::spawn_blocking(prepare).await;
    let (mut partial, reservation) =
        prepared.map_err(|error| errors::invalid_peer_message(&error))??;
    let (chunks, received_chunks) = mpsc::channel::<Bytes>(limits::SNAPSHOT_CHUNKS_AHEAD_MAX);
    let partials = partial_snapshots.clone();
    let room = reservation.clone();
    // The thread itself keeps the received part, because a broken connection may cancel this call.
    let writing = tokio::task::spawn_blocking(move || {
        let _job = budget.begin_job(urgency, size);
        if write_chunks(&mut partial, &room, received_chunks)? {
            return partial.finish_loading();
        }
        partials.insert(group_id, id, partial, &tasks);
        Err(io::Error::from(io::ErrorKind::UnexpectedEof))
    });
    let receiving = async {
        while let Some(message) = messages.try_next().await? {
            let v1::InstallSnapshotRequest { chunk, last, .. } = message;
            // An empty chunk tells the writer that the file is complete, so other empty chunks are
            // skipped.
            let is_skipped = chunk.is_empty() && !last;
            if !is_skipped && chunks.send(chunk).await.is_err() {
                break;
            }
        }
        drop(chunks);
        Ok::<(), Status>(())
    };
    let (written, received) = tokio::join!(writing, receiving);
    let written = written.map_err(|error| errors::invalid_peer_message(&error))?;
    let file =
        written.map_err(|error| received.err().unwrap_or(errors::invalid_peer_message(&error)))?;
    let vote = group.receive_snapshot(vote, file).await;
    drop(reservation);
    let vote = vote.map_err(|error| errors::invalid_peer_message(&error))?;
    Ok(v1::InstallSnapshotResponse { vote: encode_vote(&vote) })
}

/// Writes chunks until an empty one marks the end. Returns false if the stream ends before that.
fn write_chunks(
    partial: &mut PartialSnapshot,
    room: &SnapshotReservation,
    mut chunks: mpsc::Receiver<Bytes>,
) -> io::Result<bool> {
    while let Some(chunk) = exclude_wait(|| chunks.blocking_recv()) {
        if chunk.is_empty() {
            return Ok(true);
        }
        partial.write(&chunk)?;
        room.note_written(chunk.len() as u64);
    }
    Ok(false)
}

fn encode_urgency(urgency: Urgency) -> WireUrgency {
    match urgency {
        Urgency::Low => WireUrgency::Low,
        Urgency::Normal => WireUrgency::Normal,
        Urgency::High => WireUrgency::Unspecified,
    }
}

fn decode_urgency(urgency: WireUrgency) -> Urgency {
    match urgency {
        WireUrgency::Low => Urgency::Low,
        WireUrgency::Normal => Urgency::Normal,
        WireUrgency::Unspecified => Urgency::High,
    }
}
