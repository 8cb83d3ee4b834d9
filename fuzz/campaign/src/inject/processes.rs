//! Faults of processes.

use std::ops::Range;

use anyhow::Result;
use switchboard_harness::Signal;

use super::{ServerFaultInjector, choose, sleep_within};
use crate::fault_kind::FaultTarget;
use crate::limits::{MAJORITY_OUTAGE_MS, OUTAGE_MS};
use crate::testbed::TestHost;

/// Time from a burst of messages to the kill: about as long as a message takes.
const BURST_TO_KILL_MS: Range<u64> = 0..10;

impl ServerFaultInjector<'_> {
    pub(super) fn kill(&mut self) -> Result<String> {
        let first = self.choose_server();
        let mut hosts = vec![first, choose(&[first, self.choose_server()], self.random)];
        hosts.dedup();
        self.announce_outage(&hosts);
        hosts.iter().try_for_each(|host| self.servers.kill(*host))?;
        // A supervisor restarts a process at once, and its peers may not have noticed yet.
        let outage =
            choose(&[(0, 1), (MAJORITY_OUTAGE_MS.start, MAJORITY_OUTAGE_MS.end)], self.random);
        sleep_within(outage.0..outage.1, self.random);
        hosts.iter().try_for_each(|host| self.servers.start(*host))?;
        let names: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        Ok(format!("SIGKILL for {}", names.join(" and ")))
    }

    /// A later message makes a gateway fetch the ones that it has missed. So this fault leaves the
    /// traffic silent; it continues when the episode has ended and all messages have arrived.
    pub(super) fn kill_before_silence(&mut self) -> Result<String> {
        let host = match self.target {
            FaultTarget::Any => {
                choose(&[self.choose_store(), TestHost::Chat(1), TestHost::Chat(2)], self.random)
            }
            _ => self.choose_server(),
        };
        self.announce_outage(&[host]);
        self.operator.runtime.block_on(self.traffic.fall_silent())?;
        sleep_within(BURST_TO_KILL_MS, self.random);
        self.servers.kill(host)?;
        sleep_within(MAJORITY_OUTAGE_MS, self.random);
        self.servers.start(host)?;
        Ok(format!("SIGKILL for {host} in a burst, then silence"))
    }

    pub(super) fn restart(&mut self) -> Result<String> {
        let host = self.choose_server();
        self.announce_outage(&[host]);
        self.servers.stop(host)?;
        sleep_within(OUTAGE_MS, self.random);
        self.servers.start(host)?;
        Ok(format!("SIGTERM for {host}"))
    }

    pub(super) fn pause(&mut self) -> Result<String> {
        let host = self.choose_server();
        self.announce_outage(&[host]);
        self.servers.ensure_running(host)?;
        self.servers.process(host)?.signal(Signal::STOP)?;
        sleep_within(OUTAGE_MS, self.random);
        self.servers.process(host)?.signal(Signal::CONT)?;
        Ok(format!("{host} is paused"))
    }

    /// Sends have to go on while one store or one chat process is down.
    fn announce_outage(&self, hosts: &[TestHost]) {
        if !matches!(hosts, [TestHost::Store(_) | TestHost::Chat(_)]) {
            self.journal.suspend_service();
        }
    }
}
