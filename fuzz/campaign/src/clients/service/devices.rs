//! What senders and visitors do, and the check that a send is accepted in time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::device_link::{DeviceGateway, DeviceLink, LinkEvent};
use super::observations::{DeviceConnection, DeviceObservations};
use crate::clients::logins::DeviceLogins;
use crate::limits::{SEND_TICK, SEND_TIMEOUT, VISIT_MS};
use crate::results::{Guarantee, SeedJournal};

pub(super) struct ObservedDevice {
    user: String,
    gateway: DeviceGateway,
    logins: DeviceLogins,
    observations: Arc<DeviceObservations>,
    journal: Arc<SeedJournal>,
}

/// Measures how long a message waits while the system owes an answer.
///
/// It counts ticks, so the time in which the machine does not run this process does not count.
#[derive(Default)]
struct SendTimer {
    /// True once the device has been connected since the service was last suspended. Until then, it
    /// may wait for its own timeouts. The loss of that connection does not stop the timer.
    is_running: bool,
    waited: Duration,
}

impl SendTimer {
    /// Returns true at the one tick at which the message becomes overdue.
    fn tick(&mut self, is_service_due: bool, is_connected: bool) -> bool {
        self.is_running = is_service_due && (self.is_running || is_connected);
        let was_overdue = self.is_overdue();
        self.waited = if self.is_running { self.waited + SEND_TICK } else { Duration::ZERO };
        self.is_overdue() && !was_overdue
    }

    fn is_overdue(&self) -> bool {
        self.waited > SEND_TIMEOUT
    }
}

impl ObservedDevice {
    pub(super) fn new(
        user: String,
        gateway: DeviceGateway,
        logins: DeviceLogins,
        observations: Arc<DeviceObservations>,
        journal: Arc<SeedJournal>,
    ) -> Self {
        observations.set_connection(&user, DeviceConnection::Closed);
        Self { user, gateway, logins, observations, journal }
    }

    /// Writes one message after the other. Each has its number as its text.
    pub(super) async fn send_to(self, partner: String) {
        let mut link = DeviceLink::open(&self.logins, &self.user, self.gateway);
        let mut ticks = interval(SEND_TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut timer = SendTimer::default();
        let mut in_flight = None;
        let mut last_written = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(event) = link.events.recv() => {
                    self.record(&event);
                    let is_accepted = matches!(event, LinkEvent::Accepted);
                    if let Some(number) = in_flight.take_if(|_| is_accepted) {
                        self.observations.on_accepted(number);
                        let is_checked = timer.is_running && !timer.is_overdue();
                        self.journal.add_checks(Guarantee::SendsAccepted, is_checked.into());
                        timer.waited = Duration::ZERO;
                    }
                    continue;
                }
                _ = ticks.tick() => {}
            }
            let is_connected = self.observations.is_connected(&self.user);
            if timer.tick(self.journal.is_service_due(), is_connected) {
                self.journal.check(Guarantee::SendsAccepted, false, || self.describe_delay());
            }
            if in_flight.is_some() {
                continue;
            }
            timer.waited = Duration::ZERO;
            if last_written.elapsed() >= self.observations.send_interval() {
                let number = self.observations.on_written(&self.user, self.gateway);
                link.send(&partner, number.to_string());
                in_flight = Some(number);
                last_written = Instant::now();
            }
        }
    }

    fn describe_delay(&self) -> String {
        let gateway = match self.gateway {
            DeviceGateway::Ours(host) => host.to_string(),
            DeviceGateway::Own => "the gateway of one's own".to_owned(),
        };
        format!("a message of {} at {gateway} is not accepted after {SEND_TIMEOUT:?}", self.user)
    }

    /// Connects and leaves in turn, but only while an episode lasts.
    pub(super) async fn come_and_go(self, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        loop {
            let mut link = DeviceLink::open(&self.logins, &self.user, self.gateway);
            let record_events = async {
                while let Some(event) = link.events.recv().await {
                    self.record(&event);
                }
            };
            tokio::select! {
                () = record_events => {}
                () = self.wait_for_turn(&mut random) => {}
            }
            drop(link);
            self.observations.set_connection(&self.user, DeviceConnection::Closed);
            self.wait_for_turn(&mut random).await;
        }
    }

    /// Waits for a random time, of which only the part within episodes counts.
    async fn wait_for_turn(&self, random: &mut StdRng) {
        let mut left = Duration::from_millis(random.random_range(VISIT_MS));
        while !left.is_zero() {
            sleep(SEND_TICK).await;
            if self.journal.calm_since().is_none() {
                left = left.saturating_sub(SEND_TICK);
            }
        }
    }

    fn record(&self, event: &LinkEvent) {
        match event {
            LinkEvent::Online { epoch } => {
                let connection = DeviceConnection::Open { epoch: *epoch };
                self.observations.set_connection(&self.user, connection);
            }
            LinkEvent::Offline => self.observations.on_closed(&self.user, self.gateway),
            LinkEvent::Received { text } => {
                if let Ok(number) = text.parse() {
                    self.observations.on_received(number);
                }
            }
            LinkEvent::Accepted => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the reports in twice the timeout.
    fn count_reports(timer: &mut SendTimer, is_service_due: bool, is_connected: bool) -> usize {
        let ticks = 2 * SEND_TIMEOUT.as_millis() / SEND_TICK.as_millis();
        let mut reports = 0;
        for _ in 0..ticks {
            if timer.tick(is_service_due, is_connected) {
                reports += 1;
            }
        }
        reports
    }

    #[test]
    fn a_send_is_overdue_only_after_its_device_was_connected_to_a_sound_system() {
        let mut timer = SendTimer::default();
        assert_eq!(count_reports(&mut timer, false, true), 0);
        assert_eq!(count_reports(&mut timer, true, false), 0);
        assert!(!timer.tick(true, true));
        assert_eq!(count_reports(&mut timer, true, false), 1);
    }
}
