//! What senders and visitors have noticed: their connections, and the waits of their messages.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use super::device_link::DeviceGateway;
use crate::limits::{MEASURED_SEND_INTERVAL, POLL_INTERVAL, SEND_INTERVAL};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeviceConnection {
    Closed,
    /// The gateway of one's own does not tell the epoch.
    Open {
        epoch: Option<u64>,
    },
}

struct TimedMessage {
    sender: String,
    gateway: DeviceGateway,
    written: Instant,
    accepted: Option<Instant>,
    received: Option<Instant>,
}

#[derive(Default)]
struct DeviceHistory {
    /// By user.
    connections: BTreeMap<String, DeviceConnection>,
    /// The connections that have ended although their devices wanted to stay.
    closed: Vec<(DeviceGateway, Instant)>,
    /// By number.
    messages: Vec<TimedMessage>,
    is_measuring: bool,
}

/// The lock is held to record one event, or to answer one question.
#[derive(Default)]
pub(super) struct DeviceObservations(Mutex<DeviceHistory>);

/// What the devices at one kind of gateway have noticed of a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GatewayFigures {
    /// From the writing of a message until it is accepted, and its recipient has it.
    pub(crate) longest_wait: Duration,
    pub(crate) closed_connections: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceFigures {
    pub(crate) ours: GatewayFigures,
    pub(crate) own: GatewayFigures,
}

impl DeviceObservations {
    pub(super) fn set_connection(&self, user: &str, connection: DeviceConnection) {
        self.0.lock().connections.insert(user.to_owned(), connection);
    }

    /// Records the end of a connection, or of an attempt to log in.
    pub(super) fn on_closed(&self, user: &str, gateway: DeviceGateway) {
        let mut history = self.0.lock();
        let before = history.connections.insert(user.to_owned(), DeviceConnection::Closed);
        if before != Some(DeviceConnection::Closed) {
            history.closed.push((gateway, Instant::now()));
        }
    }

    pub(super) fn is_connected(&self, user: &str) -> bool {
        matches!(self.0.lock().connections.get(user), Some(DeviceConnection::Open { .. }))
    }

    pub(super) fn list_connections(&self) -> BTreeMap<String, DeviceConnection> {
        self.0.lock().connections.clone()
    }

    pub(super) fn set_measuring(&self, is_measuring: bool) {
        self.0.lock().is_measuring = is_measuring;
    }

    pub(super) fn send_interval(&self) -> Duration {
        if self.0.lock().is_measuring { MEASURED_SEND_INTERVAL } else { SEND_INTERVAL }
    }

    /// Returns the number of the message.
    pub(super) fn on_written(&self, sender: &str, gateway: DeviceGateway) -> usize {
        let sender = sender.to_owned();
        let written = Instant::now();
        let messages = &mut self.0.lock().messages;
        messages.push(TimedMessage { sender, gateway, written, accepted: None, received: None });
        messages.len() - 1
    }

    pub(super) fn on_accepted(&self, number: usize) {
        self.0.lock().messages[number].accepted = Some(Instant::now());
    }

    pub(super) fn on_received(&self, number: usize) {
        if let Some(message) = self.0.lock().messages.get_mut(number) {
            message.received.get_or_insert_with(Instant::now);
        }
    }

    /// True if a message that was not written just now is not accepted yet.
    pub(super) fn has_late_send(&self) -> bool {
        let history = self.0.lock();
        let mut open = history.messages.iter().filter(|message| message.accepted.is_none());
        open.any(|message| message.written.elapsed() > 2 * POLL_INTERVAL)
    }

    /// Fails unless each sender has written a message since `time` that has arrived.
    pub(super) fn ensure_delivery_since(&self, time: Instant) -> Result<()> {
        let history = self.0.lock();
        let mut has_delivered = BTreeMap::new();
        for message in &history.messages {
            let is_proof = message.written >= time && message.received.is_some();
            *has_delivered.entry(&message.sender).or_default() |= is_proof;
        }
        let is_complete = !has_delivered.is_empty() && has_delivered.values().all(|it| *it);
        ensure!(is_complete, "not every sender has delivered a message: {has_delivered:?}");
        Ok(())
    }

    /// Fails while a message that was in flight between `began` and `ended` still is.
    pub(super) fn sum_up(&self, began: Instant, ended: Instant) -> Result<ServiceFigures> {
        let history = self.0.lock();
        let mut figures = ServiceFigures::default();
        for message in history.messages.iter().filter(|message| message.written <= ended) {
            let sender = &message.sender;
            let accepted = message.accepted.with_context(|| format!("{sender} still waits"))?;
            let received = message.received.with_context(|| format!("{sender} is not heard"))?;
            let done = accepted.max(received);
            if done >= began {
                let longest = &mut figures.at(message.gateway).longest_wait;
                *longest = (done - message.written).max(*longest);
            }
        }
        for (gateway, _) in history.closed.iter().filter(|(_, time)| *time >= began) {
            figures.at(*gateway).closed_connections += 1;
        }
        Ok(figures)
    }
}

impl ServiceFigures {
    fn at(&mut self, gateway: DeviceGateway) -> &mut GatewayFigures {
        match gateway {
            DeviceGateway::Ours(_) => &mut self.ours,
            DeviceGateway::Own => &mut self.own,
        }
    }
}

impl fmt::Display for GatewayFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.longest_wait.as_secs_f32();
        write!(f, "slowest message {seconds:.1} s, connections closed {}", self.closed_connections)
    }
}

impl fmt::Display for ServiceFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "our gateways: {}; gateway of one's own: {}", self.ours, self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_outlasts_a_fault_is_waited_for_and_counts_in_full() {
        let observations = DeviceObservations::default();
        let began = Instant::now();
        let number = observations.on_written("sender-2", DeviceGateway::Own);
        let ended = Instant::now();
        observations.on_accepted(number);
        assert!(observations.sum_up(began, ended).is_err());
        let last_seen_in_flight = Instant::now();
        observations.on_received(number);
        let figures = observations.sum_up(began, ended).unwrap();
        assert!(figures.own.longest_wait >= last_seen_in_flight - ended);
        assert_eq!(figures.ours, GatewayFigures::default());
    }
}
