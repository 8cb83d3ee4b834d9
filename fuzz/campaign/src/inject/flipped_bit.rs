//! Flips a bit in the files of a stopped store, and checks guarantee 5.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde::Deserialize;
use switchboard_api::limits::BODY_BYTES_MAX;

use super::ServerFaultInjector;
use crate::clients::first_device;
use crate::results::Guarantee;
use crate::testbed::{StoreDisk, TestHost};

/// Size of the head of a frame, before its records.
const FRAME_HEAD_BYTES: u64 = 64;
/// The size of a log segment in the testbed.
pub(super) const SEGMENT_MIB: usize = 4;
/// A store may have purged its sealed segments just before it is killed.
const SEALING_ATTEMPTS_MAX: usize = 5;

/// A line of `switchboard log inspect --frames`.
#[derive(Deserialize)]
pub(super) struct InspectedFrame {
    pub(super) segment: u64,
    pub(super) offset: u64,
    records: Vec<InspectedRecord>,
}

#[derive(Deserialize)]
struct InspectedRecord {
    offset: u64,
    payload_bytes: u64,
}

/// A byte in a data directory.
struct FileByte {
    dir: String,
    file_name: String,
    offset: u64,
}

impl ServerFaultInjector<'_> {
    pub(super) fn flip_bit(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.stop(host)?;
        let in_checkpoint =
            if self.random.random() { self.choose_checkpoint_byte(host)? } else { None };
        let byte = match in_checkpoint {
            Some(byte) => byte,
            None => {
                // Damage to the last frame looks like a torn write.
                let mut frames = self.inspect_frames(host)?;
                frames.pop();
                self.choose_log_byte(host, &frames).context("the log has fewer than two frames")?
            }
        };
        self.flip_and_rebuild(host, byte)
    }

    pub(super) fn damage_sealed_segment(&mut self) -> Result<String> {
        let host = self.choose_store();
        let user = format!("sealing-{}", self.random.random::<u32>());
        let body = Bytes::from(vec![self.random.random::<u8>(); BODY_BYTES_MAX]);
        for _ in 0..SEALING_ATTEMPTS_MAX {
            // Each call stores more than 1 MiB. The host must have it all before it is killed.
            for _ in 0..SEGMENT_MIB {
                self.cause_checkpoint(&user, &body)?;
            }
            self.operator.wait_until_healthy(self.servers)?;
            self.servers.kill(host)?;
            let mut frames = self.inspect_frames(host)?;
            let newest = frames.last().map(|frame| frame.segment);
            frames.retain(|frame| Some(frame.segment) != newest);
            let Some(byte) = self.choose_log_byte(host, &frames) else {
                self.servers.start(host)?;
                continue;
            };
            let description = self.flip_and_rebuild(host, byte)?;
            self.operator.wait_until_healthy(self.servers)?;
            self.operator.repeat("purge a mailbox", async |client| {
                Ok(client.purge(first_device(&user), "fault campaign").await?)
            })?;
            return Ok(format!("{description}, in a sealed segment"));
        }
        bail!("{host} has no sealed segment")
    }

    fn flip_and_rebuild(&mut self, host: TestHost, byte: FileByte) -> Result<String> {
        let FileByte { dir, file_name, offset } = byte;
        let file = File::options().read(true).write(true).open(format!("{dir}/{file_name}"))?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset)?;
        file.write_all_at(&[byte[0] ^ (1 << self.random.random_range(0..8))], offset)?;
        file.sync_all()?;
        drop(file);
        let description = format!("a bit flips on {host} in {file_name} at {offset}");
        let oversight = self.find_oversight(host, &file_name)?;
        self.journal.check(Guarantee::CorruptionDetected, oversight.is_none(), || {
            format!("{description}, but {}", oversight.unwrap_or_default())
        });
        self.rebuild_node(host)?;
        Ok(description)
    }

    /// Lists the frames in the log of a stopped store, oldest first.
    pub(super) fn inspect_frames(&self, host: TestHost) -> Result<Vec<InspectedFrame>> {
        let inspect = format!("log inspect {} --frames", StoreDisk(host).data_dir());
        let lines = self.servers.run(&inspect)?;
        Ok(lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    }

    /// Chooses a byte of one of the frames, before its padding, which holds no data.
    fn choose_log_byte(&mut self, host: TestHost, frames: &[InspectedFrame]) -> Option<FileByte> {
        let dir = StoreDisk(host).data_dir();
        let frame = frames.choose(self.random)?;
        let end = frame.records.last().map(|last| last.offset + last.payload_bytes);
        let offset =
            self.random.random_range(frame.offset..end.unwrap_or(frame.offset + FRAME_HEAD_BYTES));
        Some(FileByte { dir, file_name: format!("{:016}.log", frame.segment), offset })
    }

    /// Chooses a byte of the newest checkpoint. Returns `None` if there is no checkpoint yet.
    fn choose_checkpoint_byte(&mut self, host: TestHost) -> Result<Option<FileByte>> {
        let dir = format!("{}/checkpoints", StoreDisk(host).data_dir());
        let mut checkpoints = Vec::new();
        for entry in std::fs::read_dir(&dir).into_iter().flatten() {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let file_name = entry.file_name().display().to_string();
            if file_name.ends_with(".ckpt") {
                checkpoints.push((metadata.modified()?, file_name, metadata.len()));
            }
        }
        Ok(checkpoints.into_iter().max().map(|(_, file_name, bytes)| FileByte {
            dir,
            file_name,
            offset: self.random.random_range(0..bytes),
        }))
    }

    /// Scrubs a damaged directory and starts a store on it. Describes what they have overlooked.
    pub(super) fn find_oversight(
        &mut self,
        host: TestHost,
        file_name: &str,
    ) -> Result<Option<String>> {
        let scrub = format!("log scrub {} --output json", StoreDisk(host).data_dir());
        let scrub = self.servers.command(&scrub).output()?;
        if scrub.status.success() || !String::from_utf8_lossy(&scrub.stdout).contains(file_name) {
            return Ok(Some("`log scrub` does not name the file".to_owned()));
        }
        Ok(match self.try_to_start(host)? {
            Ok(()) => Some("the store starts".to_owned()),
            Err(refusal) if refusal.contains(file_name) && refusal.contains("--lost-disk") => None,
            Err(refusal) => Some(format!("the store does not name file and repair:\n{refusal}")),
        })
    }

    /// Starts a store that should refuse to start, and returns the end of its log if it does. The
    /// store is stopped afterwards.
    pub(super) fn try_to_start(&mut self, host: TestHost) -> Result<Result<(), String>> {
        self.servers.start(host)?;
        let has_started = self.operator.repeat("see a store start or exit", async |_| {
            let is_ready = self.servers.is_ready(host);
            let is_starting = !is_ready && self.servers.process(host)?.is_running();
            ensure!(!is_starting, "{host} is not ready, and has not exited");
            Ok(is_ready)
        })?;
        self.servers.process(host)?.kill()?;
        Ok(if has_started { Ok(()) } else { Err(self.servers.logs.last_lines(host)) })
    }
}
