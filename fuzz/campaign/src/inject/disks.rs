//! Faults of disks.

use std::ops::Range;

use anyhow::{Result, ensure};
use switchboard_harness::{ChildProcess, Signal};

use super::{ServerFaultInjector, choose, sleep_within};
use crate::limits::{MAJORITY_OUTAGE_MS, OUTAGE_MS, STOP_TIMEOUT};
use crate::testbed::{StoreDisk, TestHost};

/// How long disks stall before a blackout. Whatever is acknowledged in this time is lost.
const STALL_MS: Range<u64> = 500..1_500;

impl ServerFaultInjector<'_> {
    pub(super) fn cut_power(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.kill(host)?;
        StoreDisk(host).fail()?;
        sleep_within(OUTAGE_MS, self.random);
        self.boot(host)?;
        Ok(format!("{host} loses power"))
    }

    pub(super) fn cut_all_power(&mut self) -> Result<String> {
        let stores = self.servers.stores();
        // The stall outlasts this function.
        let stalls = stores.iter().map(|host| self.delay_writes(*host, STALL_MS.end * 100));
        let stalls = stalls.collect::<Result<Vec<_>>>()?;
        sleep_within(STALL_MS, self.random);
        for host in &stores {
            self.servers.ensure_running(*host)?;
            self.servers.process(*host)?.start_kill()?;
        }
        // A traced process cannot exit while its tracer holds a delayed call.
        drop(stalls);
        for host in &stores {
            self.servers.process(*host)?.kill()?;
            StoreDisk(*host).fail()?;
        }
        sleep_within(MAJORITY_OUTAGE_MS, self.random);
        stores.iter().try_for_each(|host| self.boot(*host))?;
        Ok("all disks stall, and all stores lose power".to_owned())
    }

    /// A leader sends entries before they are on its own disk. After the restart, its followers
    /// have entries that it has lost. One follower is paused, so that no election comes first.
    pub(super) fn lose_writes(&mut self) -> Result<String> {
        let host = self.choose_store();
        let others: Vec<_> = self.servers.stores().into_iter().filter(|it| *it != host).collect();
        let paused = choose(&others, self.random);
        let stall = self.delay_writes(host, STALL_MS.end * 100)?;
        sleep_within(STALL_MS, self.random);
        self.servers.ensure_running(paused)?;
        self.servers.process(paused)?.signal(Signal::STOP)?;
        self.kill_stalled_store(host, Some(stall))?;
        self.servers.start(host)?;
        sleep_within(OUTAGE_MS, self.random);
        self.servers.process(paused)?.signal(Signal::CONT)?;
        Ok(format!("{host} loses its last writes, and restarts while {paused} is paused"))
    }

    /// Kills a store and then ends `stall`, the `strace` that delays the store's system calls.
    pub(super) fn kill_stalled_store(
        &mut self,
        host: TestHost,
        stall: Option<ChildProcess>,
    ) -> Result<()> {
        self.servers.ensure_running(host)?;
        self.servers.process(host)?.start_kill()?;
        // A traced process cannot exit while its tracer holds a delayed call.
        drop(stall);
        self.servers.process(host)?.kill()?;
        Ok(())
    }

    /// Starts a store whose disk has failed or has lost power.
    pub(super) fn boot(&mut self, host: TestHost) -> Result<()> {
        StoreDisk(host).recover()?;
        self.servers.start(host)
    }

    pub(super) fn delay_writes(&mut self, host: TestHost, delay_ms: u64) -> Result<ChildProcess> {
        self.servers.ensure_running(host)?;
        StoreDisk::delay_writes(self.servers.process(host)?.pid(), delay_ms)
    }

    pub(super) fn slow_down_disk(&mut self) -> Result<String> {
        let host = self.choose_store();
        let delay_ms = choose(&[20, 200, 1_500], self.random);
        let mut delay = self.delay_writes(host, delay_ms)?;
        sleep_within(OUTAGE_MS, self.random);
        self.servers.ensure_running(host)?;
        ensure!(delay.is_running(), "strace has exited, so the disk of {host} was not slow");
        delay.terminate(STOP_TIMEOUT)?;
        Ok(format!("each write of {host} takes {delay_ms} ms"))
    }

    pub(super) fn fill_disk(&mut self) -> Result<String> {
        // 100 MiB are less than the reserve, at which a store refuses messages.
        let host = self.choose_store();
        let free_mib = choose(&[0, 100], self.random);
        StoreDisk(host).fill(free_mib << 20)?;
        sleep_within(OUTAGE_MS.end / 2..OUTAGE_MS.end, self.random);
        StoreDisk(host).free()?;
        Ok(format!("the disk of {host} has {free_mib} MiB free"))
    }

    pub(super) fn fail_disk(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.ensure_running(host)?;
        StoreDisk(host).fail()?;
        self.operator.repeat("see a store with a failed disk exit", async |_| {
            ensure!(!self.servers.process(host)?.is_running(), "{host} still runs");
            Ok(())
        })?;
        self.boot(host)?;
        Ok(format!("the disk of {host} fails"))
    }

    pub(super) fn lose_disk(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.kill(host)?;
        self.rebuild_node(host)?;
        Ok(format!("{host} loses its disk"))
    }

    /// Gives a stopped store an empty disk, and reports the loss as the manual says.
    pub(super) fn rebuild_node(&mut self, host: TestHost) -> Result<()> {
        StoreDisk(host).remove()?;
        StoreDisk(host).create()?;
        self.servers.start(host)?;
        self.readmit_node(host)
    }

    /// Reports the loss of the disk of a store that runs on an empty one.
    pub(super) fn readmit_node(&mut self, host: TestHost) -> Result<()> {
        let add = format!("node add {} {}", self.servers.node_id(host), host.address());
        self.check_refusal(&add, "OTHER_DISK")?;
        self.operator.repeat("readmit a node that has lost its disk", async |_| {
            // An attempt without an answer may have succeeded.
            if !self.servers.is_ready(host) {
                self.servers.run_on_cluster(&format!("{add} --lost-disk"))?;
            }
            Ok(())
        })
    }
}
