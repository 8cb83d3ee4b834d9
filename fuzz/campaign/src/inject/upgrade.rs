//! A rolling upgrade in the order of the manual: stores, chat processes, gateways, and the format.

use anyhow::Result;
use rand::RngExt as _;
use switchboard_api::v1::UpgradeRequest;

use super::{ServerFaultInjector, choose};
use crate::results::Guarantee;
use crate::testbed::{ServerRelease, TestHost};

/// The share of steps that return a store to the old release, while the stores are mixed.
const STEP_BACK_SHARE: f64 = 0.2;

impl ServerFaultInjector<'_> {
    pub(super) fn take_upgrade_step(&mut self) -> Result<String> {
        let is_old = |host: &TestHost| self.servers.release(*host) == ServerRelease::Old;
        let Some(next) = self.servers.hosts().into_iter().find(is_old) else {
            return self.raise_format();
        };
        let new_stores: Vec<_> =
            self.servers.stores().into_iter().filter(|it| !is_old(it)).collect();
        if next.is_store() && !new_stores.is_empty() {
            self.try_to_raise_format_early();
            if self.random.random_bool(STEP_BACK_SHARE) {
                let host = choose(&new_stores, self.random);
                self.change_release(host, ServerRelease::Old)?;
                return Ok(format!("{host} returns to the old binary"));
            }
        }
        self.change_release(next, ServerRelease::New)?;
        Ok(format!("{next} gets the new binary"))
    }

    fn change_release(&mut self, host: TestHost, release: ServerRelease) -> Result<()> {
        self.servers.stop(host)?;
        self.servers.set_release(host, release);
        self.servers.start(host)
    }

    /// Asks for a new format while an old store runs. A call without an answer checks nothing.
    fn try_to_raise_format_early(&self) {
        let upgrade = self.operator.client.upgrade(UpgradeRequest::default());
        let is_raised = match self.operator.runtime.block_on(upgrade) {
            Ok(answer) => answer.format_active > answer.format_before,
            Err(error) if error.is_rejected() => false,
            Err(_) => return,
        };
        self.journal.check(Guarantee::Formats, !is_raised, || {
            "the format was raised while a store ran the old binary".to_owned()
        });
    }

    fn raise_format(&mut self) -> Result<String> {
        let format = self.operator.repeat("raise the format", async |client| {
            Ok(client.upgrade(UpgradeRequest::default()).await?.format_active)
        })?;
        self.journal.add_checks(Guarantee::Formats, 1);
        self.servers.has_old_format = false;
        Ok(format!("the format is raised to {format}"))
    }
}
