//! Writes the users and values of a snapshot to a checkpoint and copies their bodies to body files.
//!
//! ```text
//!   for each bucket:  encode its users; meanwhile `apply` can change all other buckets
//!                     copy bodies to new files, from the log and from files to rewrite
//!                     put the new locations into the encoded users, and write the users
//! ```
//! The writer needs memory for the encoded users of one bucket, and 16 bytes for each copied body.

use std::collections::{BTreeSet, HashMap, hash_map::Entry};

use bytes::BytesMut;
use foldhash::fast::FixedState;

use super::{CheckpointError, Shard};
use crate::{
    budget::count_record,
    limits::{USER_BUCKETS, USERS_SECTION_BYTES},
    state::{
        MessageLocation, QueuedMessage, ReplicatedState, StateSnapshot, encode_user, put_location,
    },
    storage::{
        body_files::{BodyFileUsage, BodyFileWriter},
        sections::SectionWriter,
        state_sections::USERS,
        value_sections::{move_value, write_values},
    },
    value::{FileLocation, NEVER, ValueRecord},
};

/// Where one bucket's message bodies were copied to, ascending by seq.
pub(super) struct BucketRelocations {
    bucket: usize,
    bodies: Box<[RelocatedBody]>,
}

/// The new location of a message body: a body file, and the offset in it.
#[derive(Clone, Copy, Debug)]
struct RelocatedBody {
    seq: u64,
    file: u32,
    offset: u32,
}

const _: () = assert!(size_of::<RelocatedBody>() == 16);

impl BucketRelocations {
    /// Puts the new locations into the state in memory.
    pub(super) fn apply_to(&self, state: &ReplicatedState) {
        state.relocate_messages(self.bucket, |message| {
            let found = self.bodies.binary_search_by_key(&message.seq(), |body| body.seq).ok()?;
            let RelocatedBody { file, offset, .. } = *self.bodies.get(found)?;
            Some(MessageLocation::InBodyFile { file, offset })
        });
    }
}

/// The result of [`SnapshotWriter::write_users`].
#[derive(Default)]
pub(super) struct WrittenUsers {
    /// How much of each body file the checkpoint uses.
    pub(super) body_file_usage: BodyFileUsage,
    pub(super) relocations: Vec<BucketRelocations>,
    /// The large values that were copied, with their new locations.
    pub(super) moved_values: Vec<(ValueRecord, FileLocation)>,
}

/// A message in the buffer that holds a bucket's encoded users.
struct EncodedMessage {
    /// Offset of the message's location field in that buffer.
    location_offset: usize,
    message: QueuedMessage,
    /// The offset of the user in that buffer, if the user has several devices. Their mailboxes may each
    /// hold a copy of the message. All copies have the same seq, because one command created them.
    user_with_copies: Option<usize>,
}

pub(super) struct SnapshotWriter<'a> {
    shard: &'a Shard,
    snapshot: &'a StateSnapshot,
    /// Body files whose messages are copied to new files.
    files_to_rewrite: BTreeSet<u32>,
    body_writer: BodyFileWriter<'a>,
    written: WrittenUsers,
}

impl<'a> SnapshotWriter<'a> {
    pub(super) fn new(
        shard: &'a Shard,
        snapshot: &'a StateSnapshot,
        files_to_rewrite: BTreeSet<u32>,
    ) -> Self {
        let written = WrittenUsers::default();
        let body_writer = shard.body_files.new_writer(snapshot.header.format);
        Self { shard, snapshot, files_to_rewrite, body_writer, written }
    }

    /// Writes all users and values. The copied bodies are durable when this returns.
    pub(super) fn write_users(
        mut self,
        sections: &mut SectionWriter<'_>,
    ) -> Result<WrittenUsers, CheckpointError> {
        let mut users = BytesMut::new();
        for bucket in 0..USER_BUCKETS {
            self.shard.check_not_being_removed()?;
            let (section_ends, messages) = encode_bucket(self.snapshot, bucket, &mut users);
            self.update_locations(bucket, &messages, &mut users)?;
            let mut written = 0;
            for end in section_ends {
                sections.write(USERS, &users.split_to(end - written))?;
                written = end;
            }
            if users.len() >= USERS_SECTION_BYTES {
                sections.write(USERS, &users.split())?;
            }
        }
        if !users.is_empty() {
            sections.write(USERS, &users)?;
        }
        self.write_values(sections)?;
        self.body_writer.finish()?;
        Ok(self.written)
    }

    fn write_values(&mut self, sections: &mut SectionWriter<'_>) -> Result<(), CheckpointError> {
        self.snapshot.values.slow_writers_down();
        let may_continue = || self.shard.check_not_being_removed();
        write_values(sections, &self.snapshot.values, may_continue, |record, mut location, out| {
            if location.file == 0 || self.files_to_rewrite.contains(&location.file) {
                let data = self.shard.read_large_value(record)?.unwrap_or_default();
                let copy = self.body_writer.append(NEVER, &data, location.crc)?;
                location = move_value(location, copy);
                self.written.moved_values.push((record.clone(), location));
            }
            self.written.body_file_usage.add_value(location, record.data_len());
            record.with_location(location).encode(out);
            Ok(())
        })
    }

    /// Copies bodies where needed, and puts the location of every message into the encoded users.
    fn update_locations(
        &mut self,
        bucket: usize,
        messages: &[EncodedMessage],
        users: &mut BytesMut,
    ) -> Result<(), CheckpointError> {
        let mut first_locations = HashMap::<(usize, u64), MessageLocation, FixedState>::default();
        let mut relocated = Vec::new();
        for EncodedMessage { location_offset, message, user_with_copies } in messages {
            count_record();
            // Copies may expire 1 ms apart, so an expired one says nothing about the others.
            if message.is_expired(self.snapshot.header.log_time_ms) {
                put_location(users, *location_offset, MessageLocation::Expired);
                continue;
            }
            // All copies get the location of the first. An import of release 0.8.0 wrote a record for
            // each copy, and the other records now become dead.
            let location = match user_with_copies {
                None => self.keep_body(message)?,
                Some(user) => match first_locations.entry((*user, message.seq())) {
                    Entry::Occupied(first) => *first.get(),
                    Entry::Vacant(first) => *first.insert(self.keep_body(message)?),
                },
            };
            if let MessageLocation::InBodyFile { file, offset } = location
                && location != message.location()
            {
                relocated.push(RelocatedBody { seq: message.seq(), file, offset });
            }
            put_location(users, *location_offset, location);
        }
        if !relocated.is_empty() {
            relocated.sort_unstable_by_key(|body| body.seq);
            // Copies of a message have the same body, so one location per seq is enough.
            relocated.dedup_by_key(|body| body.seq);
            let bodies = relocated.into();
            self.written.relocations.push(BucketRelocations { bucket, bodies });
        }
        Ok(())
    }

    fn must_relocate(&self, message: &QueuedMessage) -> bool {
        match message.location() {
            MessageLocation::InLog { .. } => true,
            MessageLocation::InBodyFile { file, .. } => self.files_to_rewrite.contains(&file),
            MessageLocation::Expired => false,
        }
    }

    /// Copies the message's body to a new body file if necessary, and counts it as in use. Returns the
    /// location to store in the checkpoint.
    fn keep_body(&mut self, message: &QueuedMessage) -> Result<MessageLocation, CheckpointError> {
        let mut location = message.location();
        if self.must_relocate(message) {
            let pinned = self.shard.pin_body(message)?;
            let record = self.shard.read_record(message, &pinned)?;
            location = self.body_writer.append(message.expires_at_ms(), &record, message.crc)?;
        }
        self.written.body_file_usage.add_message(location, message);
        Ok(location)
    }
}

/// Appends the users of a bucket to `users`. Returns where sections should end, as offsets in
/// `users`, and the messages of the bucket.
fn encode_bucket(
    snapshot: &StateSnapshot,
    bucket: usize,
    users: &mut BytesMut,
) -> (Vec<usize>, Vec<EncodedMessage>) {
    let mut section_ends = Vec::new();
    let mut messages = Vec::new();
    snapshot.visit(bucket, |name, user| {
        let user_with_copies = (user.devices.len() > 1).then_some(users.len());
        let mut on_location = |message: &QueuedMessage, location_offset: usize| {
            messages.push(EncodedMessage { location_offset, message: *message, user_with_copies });
        };
        encode_user(users, name, user, Some(&mut on_location));
        // A section contains whole users, so it can end only after a user.
        if users.len() - section_ends.last().copied().unwrap_or(0) >= USERS_SECTION_BYTES {
            section_ends.push(users.len());
        }
    });
    (section_ends, messages)
}
