//! Faults of a store's files: it cannot open any, or another program has shortened or removed one.

use anyhow::{Context, Result};
use bytes::Bytes;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use switchboard_api::limits::BODY_BYTES_MAX;

use super::ServerFaultInjector;
use super::flipped_bit::SEGMENT_MIB;
use crate::clients::first_device;
use crate::limits::OUTAGE_MS;
use crate::results::Guarantee;
use crate::testbed::{StoreDisk, run_tool};

/// A process that gets no new file descriptors.
pub(super) struct DescriptorShortage {
    /// The command that gives the process its former limit.
    undo: String,
}

impl DescriptorShortage {
    pub(super) fn begin(pid: u32) -> Result<Self> {
        let prlimit = format!("prlimit --pid {pid} --nofile");
        let limit = run_tool(&format!("{prlimit} --output SOFT --noheadings"))?;
        run_tool(&format!("{prlimit}=3:"))?;
        Ok(Self { undo: format!("{prlimit}={}:", limit.trim()) })
    }

    pub(super) fn end(self) -> Result<()> {
        run_tool(&self.undo).map(drop)
    }
}

impl ServerFaultInjector<'_> {
    pub(super) fn take_descriptors(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.ensure_running(host)?;
        // A process that is still opening its files may exit.
        self.operator.wait_until_healthy(self.servers)?;
        let user = format!("descriptors-{}", self.random.random::<u32>());
        let body = Bytes::from(vec![self.random.random::<u8>(); BODY_BYTES_MAX]);
        let outage = std::time::Duration::from_millis(OUTAGE_MS.end);
        let shortage = DescriptorShortage::begin(self.servers.process(host)?.pid())?;
        // The messages may have to wait for this store, so another thread ends the fault.
        let (stored, restored) = std::thread::scope(|scope| {
            let restore = scope.spawn(|| {
                std::thread::sleep(outage);
                shortage.end()
            });
            let stored = (0..2 * SEGMENT_MIB).try_for_each(|_| self.cause_checkpoint(&user, &body));
            (stored, restore.join().expect("running a tool does not panic"))
        });
        self.servers.ensure_running(host)?;
        restored.and(stored)?;
        self.operator.repeat("purge a mailbox", async |client| {
            Ok(client.purge(first_device(&user), "fault campaign").await?)
        })?;
        Ok(format!("{host} has no free file descriptor"))
    }

    /// The store must refuse to start and change nothing, so that the whole file repairs it.
    pub(super) fn shorten_file(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.stop(host)?;
        let mut frames = self.inspect_frames(host)?;
        let newest = frames.last().context("the log has no frame")?.segment;
        frames.retain(|frame| frame.segment == newest);
        let file_name = format!("{newest:016}.log");
        let path = format!("{}/{file_name}", StoreDisk(host).data_dir());
        let content = std::fs::read(&path)?;
        let offset = frames.choose(self.random).map_or(0, |frame| frame.offset);
        let description = if self.random.random_bool(0.25) {
            std::fs::remove_file(&path)?;
            format!("{file_name} of {host} is removed")
        } else {
            std::fs::write(&path, &content[..offset as usize])?;
            format!("{file_name} of {host} is cut off at {offset}")
        };
        let oversight = self.find_oversight(host, &file_name)?;
        self.journal.check(Guarantee::CorruptionDetected, oversight.is_none(), || {
            format!("{description}, but {}", oversight.unwrap_or_default())
        });
        std::fs::write(&path, content)?;
        std::fs::File::open(&path)?.sync_all()?;
        self.servers.start(host)?;
        Ok(description)
    }
}
