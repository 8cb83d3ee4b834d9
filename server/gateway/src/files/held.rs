//! Holds chunks in memory until their [pack](super::packs) is complete.
//!
//! A device knows that a held chunk is not durable, so losing one is harmless. A chunk is stored by
//! itself if there is no room for it, or if the rest of its pack does not come.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{
    FileRequestError, FileService,
    name::FileName,
    packs::{JoinedPack, OTHER_CONTENT, head_of},
};
use crate::limits::{HELD_PACKS_PER_USER_MAX, PACK_CHUNKS};

/// Packs in memory, over all connections. Further chunks are stored one by one.
const HELD_PACKS_MAX: usize = 128;

/// If a pack gets no further chunk, its chunks are stored after once or twice this time.
const HELD_PACK_IDLE_MAX: Duration = Duration::from_secs(15);

/// Idle packs that are stored at once.
const IDLE_PACK_WRITES_MAX: usize = 8;

struct HeldPack {
    name: FileName,
    head: u32,
    chunks: BTreeMap<u32, Bytes>,
    /// A complete pack stays until it is durable, so that a failed write can be repeated.
    is_complete: bool,
    changed_at: Instant,
}

impl HeldPack {
    /// Whether the upload has gone on to `head` without completing this pack. That happens when a
    /// device repeats its unanswered chunks at a gateway that lacks the answered ones.
    fn is_left_behind(&self, name: &FileName, head: u32) -> bool {
        !self.is_complete && self.name == *name && self.head + PACK_CHUNKS < head
    }
}

fn has_room(packs: &[HeldPack], name: &FileName) -> bool {
    let own = packs.iter().filter(|it| it.name.owner == name.owner);
    packs.len() < HELD_PACKS_MAX && own.count() < HELD_PACKS_PER_USER_MAX
}

enum HoldOutcome {
    Held,
    Complete(BTreeMap<u32, Bytes>),
    /// There will be room when a pack of this user is written.
    Wait,
    NoRoom,
}

#[derive(Default)]
pub(super) struct HeldPacks {
    packs: Mutex<Vec<HeldPack>>,
    /// Notified when packs are removed.
    freed: Notify,
}

impl HeldPacks {
    /// `count` is the number of chunks of the file.
    fn hold(
        &self,
        name: &FileName,
        index: u32,
        count: u32,
        data: &[u8],
    ) -> Result<HoldOutcome, FileRequestError> {
        let mut packs = self.packs.lock();
        let head = head_of(index);
        let position = packs.iter().position(|it| it.head == head && it.name == *name);
        if position.is_none() && !has_room(&packs, name) {
            packs.retain(|it| !it.is_left_behind(name, head));
        }
        let position = position.unwrap_or(packs.len());
        if position == packs.len() {
            if !has_room(&packs, name) {
                let is_writing =
                    packs.iter().any(|it| it.is_complete && it.name.owner == name.owner);
                return Ok(if is_writing { HoldOutcome::Wait } else { HoldOutcome::NoRoom });
            }
            let name = name.clone();
            let chunks = BTreeMap::new();
            let changed_at = Instant::now();
            packs.push(HeldPack { name, head, chunks, is_complete: false, changed_at });
        }
        let pack = &mut packs[position];
        pack.changed_at = Instant::now();
        // The copy frees the larger buffer into which the frame was read.
        if pack.chunks.entry(index).or_insert_with(|| Bytes::copy_from_slice(data))[..] != *data {
            return Err(OTHER_CONTENT);
        }
        pack.is_complete = pack.chunks.keys().copied().eq(head..count.min(head + PACK_CHUNKS));
        Ok(if pack.is_complete {
            HoldOutcome::Complete(pack.chunks.clone())
        } else {
            HoldOutcome::Held
        })
    }

    /// Joins the chunks of a complete pack. The held pack then shares that buffer, so it is in memory
    /// only once.
    fn join(&self, name: &FileName, head: u32, chunks: BTreeMap<u32, Bytes>) -> JoinedPack {
        // Copies before it takes the lock, which the uploads of all users share.
        let joined = JoinedPack::join(chunks);
        let is_same = |it: &&mut HeldPack| it.is_complete && it.head == head && it.name == *name;
        if let Some(held) = self.packs.lock().iter_mut().find(is_same) {
            held.chunks.clone_from(&joined.chunks);
        }
        joined
    }

    fn take(&self, is_taken: impl Fn(&HeldPack) -> bool) -> Vec<HeldPack> {
        let taken = self.packs.lock().extract_if(.., |it| is_taken(it)).collect();
        self.freed.notify_waiters();
        taken
    }

    pub(super) fn forget(&self, name: &FileName) {
        self.take(|it| it.name == *name);
    }
}

impl FileService {
    /// The request that completes a pack writes it, and so gets the error of the storage.
    pub(super) async fn hold_chunk(
        &self,
        name: &FileName,
        index: u32,
        count: u32,
        data: Bytes,
    ) -> Result<(), FileRequestError> {
        loop {
            let freed = self.held.freed.notified();
            let outcome = self.held.hold(name, index, count, &data)?;
            match outcome {
                HoldOutcome::Held => return Ok(()),
                HoldOutcome::Wait => freed.await,
                HoldOutcome::NoRoom => return self.chunks.store_chunk(name, index, data).await,
                HoldOutcome::Complete(chunks) => {
                    let pack = self.held.join(name, head_of(index), chunks);
                    self.chunks.store_pack(name, head_of(index), pack).await?;
                    self.held.take(|it| it.head == head_of(index) && it.name == *name);
                    return Ok(());
                }
            }
        }
    }

    async fn store_held(&self, pack: HeldPack) -> Result<(), FileRequestError> {
        let HeldPack { name, head, chunks, .. } = pack;
        if pack.is_complete {
            self.chunks.store_pack(&name, head, JoinedPack::join(chunks)).await
        } else {
            self.chunks.store_each(&name, chunks).await
        }
    }

    pub(super) async fn store_held_of(&self, name: &FileName) -> Result<(), FileRequestError> {
        for pack in self.held.take(|it| it.name == *name) {
            self.store_held(pack).await?;
        }
        Ok(())
    }

    /// Stores the packs that have got no chunk since `idle_since`.
    pub(super) async fn store_idle(&self, idle_since: Instant) {
        let store = |pack| async {
            if let Err(error) = self.store_held(pack).await {
                tracing::debug!(%error, "held chunks not stored: the device sends them again");
            }
        };
        let idle = self.held.take(|it| it.changed_at <= idle_since);
        stream::iter(idle).for_each_concurrent(IDLE_PACK_WRITES_MAX, store).await;
    }

    pub(crate) async fn store_idle_regularly(self: Arc<Self>) {
        loop {
            let idle_since = Instant::now();
            tokio::time::sleep(HELD_PACK_IDLE_MAX).await;
            self.store_idle(idle_since).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_that_are_repeated_after_a_restart_leave_room_for_the_next_packs() {
        let held = HeldPacks::default();
        let name = FileName::new("alice".into(), &[1; 16], false).unwrap();
        let hold = |index| held.hold(&name, index, 1_000, b"x").unwrap();
        let next = HELD_PACKS_PER_USER_MAX as u32 * PACK_CHUNKS;
        let repeated = (PACK_CHUNKS - 1..next).step_by(PACK_CHUNKS as usize);
        let last = next + PACK_CHUNKS - 1;
        for index in repeated.chain(next..last) {
            assert!(matches!(hold(index), HoldOutcome::Held), "{index}");
        }
        assert!(matches!(hold(last), HoldOutcome::Complete(_)));
    }

    #[test]
    fn the_chunks_of_a_joined_pack_take_no_memory_of_their_own() {
        let held = HeldPacks::default();
        let name = FileName::new("alice".into(), &[1; 16], false).unwrap();
        held.hold(&name, 17, 18, b"last").unwrap();
        let Ok(HoldOutcome::Complete(before)) = held.hold(&name, 16, 18, b"first") else {
            panic!("the pack is not complete");
        };
        let pack = held.join(&name, 16, before.clone());
        let chunks = held.take(|_| true).remove(0).chunks;
        assert_eq!(pack.bytes, "firstlast");
        assert_eq!([&chunks, &pack.chunks], [&before; 2]);
        assert!(chunks.values().all(|it| pack.bytes.as_ptr_range().contains(&it.as_ptr())));
    }
}
