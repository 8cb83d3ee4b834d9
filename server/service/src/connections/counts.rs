//! Counts the connections of a port, and derives its limits from the limit of open files.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;

use crate::{
    CertificateRole,
    limits::{
        CONNECTIONS_ALARM_TIME, GRPC_CONNECTIONS_MAX, GRPC_MEMORY_DIVISOR, HTTP_CONNECTIONS_MAX,
        ROLE_RESERVE_MIN,
    },
};

/// About the memory of an idle gRPC connection with TLS.
const GRPC_CONNECTION_BYTES: u64 = 128 * 1024;
/// A gRPC or HTTP port takes at most the process's open files divided by this number.
const PORT_FILES_DIVISOR: usize = 8;
/// A process keeps its open files divided by this number from its clients. It needs them for its
/// data, its own connections, and the slots below.
const OWN_FILES_DIVISOR: usize = 16;
/// The process keeps at least so many files, or a quarter if that is less.
const OWN_FILES_MIN: usize = 256;
/// Beyond its limit, a port takes the limit divided by this number of gateways, and as many of chat
/// processes and of operators.
const ROLE_RESERVE_DIVISOR: usize = 8;
/// Maximum number of connections to a full port that are neither admitted nor closed yet.
const SPARE_SLOTS_MAX: usize = 128;

/// The number of files that this process may have open. `None`: no limit.
#[must_use]
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

fn count_files() -> usize {
    open_files_max().and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
}

/// How many of a process's `files` the clients of all its ports may take.
fn count_client_files(files: usize) -> usize {
    let own = (files / OWN_FILES_DIVISOR).max(OWN_FILES_MIN.min(files / 4));
    files - own
}

pub(super) fn count_spare_slots() -> usize {
    (count_files() / OWN_FILES_DIVISOR).clamp(1, SPARE_SLOTS_MAX)
}

/// The name of a port, and how many clients it takes.
#[derive(Clone, Copy, Debug)]
pub struct PortRule {
    pub name: &'static str,
    pub connections_max: usize,
    /// The port takes at most the process's open files divided by this number.
    pub files_divisor: usize,
    /// What the alarm tells an operator to do.
    pub advice: &'static str,
}

impl PortRule {
    pub const GRPC: Self = Self {
        name: "gRPC",
        connections_max: GRPC_CONNECTIONS_MAX,
        files_divisor: PORT_FILES_DIVISOR,
        advice: "look for a leak with `ss -tn`, or give the process more memory and open files",
    };

    pub const HTTP: Self = Self {
        name: "HTTP",
        connections_max: HTTP_CONNECTIONS_MAX,
        files_divisor: PORT_FILES_DIVISOR,
        advice: "idle ones are closed to make room; look for a leak with `ss -tn`",
    };

    /// [`Self::GRPC`] for a server with this much memory.
    #[must_use]
    pub fn grpc_within(memory_bytes: u64) -> Self {
        let affordable = memory_bytes / GRPC_MEMORY_DIVISOR / GRPC_CONNECTION_BYTES;
        Self { connections_max: affordable.min(GRPC_CONNECTIONS_MAX as u64) as usize, ..Self::GRPC }
    }
}

/// The slots of all ports of this process, which share its open files.
static PROCESS_SLOTS: AtomicUsize = AtomicUsize::new(0);

/// Counts as one connection until it is dropped.
#[derive(Debug)]
pub struct ConnectionSlot(Arc<AtomicUsize>);

impl ConnectionSlot {
    /// `None` if `count` has reached `count_max`.
    fn take(count: &Arc<AtomicUsize>, count_max: usize) -> Option<Self> {
        count.try_update(Relaxed, Relaxed, |it| (it < count_max).then_some(it + 1)).ok()?;
        PROCESS_SLOTS.fetch_add(1, Relaxed);
        Some(Self(count.clone()))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
        PROCESS_SLOTS.fetch_sub(1, Relaxed);
    }
}

#[derive(Debug)]
pub(super) struct PortCounts {
    pub(super) rule: PortRule,
    clients: Arc<AtomicUsize>,
    // The connections in the reserve of each role.
    nodes: Arc<AtomicUsize>,
    gateways: Arc<AtomicUsize>,
    chats: Arc<AtomicUsize>,
    operators: Arc<AtomicUsize>,
    /// True if the process was out of files, and not the port at its limit, when it was last full.
    has_lacked_files: AtomicBool,
    /// When the port has last turned a client away, and the text of the alarm. The lock is held for
    /// one access.
    alarm: Mutex<Option<(Instant, String)>>,
}

impl PortCounts {
    pub(super) fn new(rule: PortRule) -> Self {
        Self {
            rule,
            clients: Arc::default(),
            nodes: Arc::default(),
            gateways: Arc::default(),
            chats: Arc::default(),
            operators: Arc::default(),
            has_lacked_files: AtomicBool::new(false),
            alarm: Mutex::default(),
        }
    }

    pub(super) fn clients_max(&self) -> usize {
        self.rule.connections_max.min(count_files() / self.rule.files_divisor)
    }

    pub(super) fn take_slot(&self) -> Option<ConnectionSlot> {
        let lacks_files = PROCESS_SLOTS.load(Relaxed) >= count_client_files(count_files());
        let clients_max = if lacks_files { 0 } else { self.clients_max() };
        let slot = ConnectionSlot::take(&self.clients, clients_max);
        if slot.is_none() {
            self.has_lacked_files.store(lacks_files, Relaxed);
        }
        slot
    }

    /// Takes the slot of a client, or else one of the role's reserve.
    pub(super) fn take_slot_for(&self, role: CertificateRole) -> Option<ConnectionSlot> {
        if let Some(slot) = self.take_slot() {
            return Some(slot);
        }
        let reserve = (self.clients_max() / ROLE_RESERVE_DIVISOR).max(ROLE_RESERVE_MIN);
        match role {
            CertificateRole::Application => None,
            CertificateRole::Gateway => ConnectionSlot::take(&self.gateways, reserve),
            CertificateRole::Chat => ConnectionSlot::take(&self.chats, reserve),
            CertificateRole::Operator => ConnectionSlot::take(&self.operators, reserve),
            // The size of the cluster bounds these.
            CertificateRole::Node => ConnectionSlot::take(&self.nodes, usize::MAX),
        }
    }

    pub(super) fn note_full(&self) {
        let PortRule { name, advice, .. } = self.rule;
        let clients_max = self.clients_max();
        let state = if self.has_lacked_files.load(Relaxed) {
            format!("is full, because the process may open only {} files", count_files())
        } else {
            format!("has reached its {clients_max} connections")
        };
        let text = format!("the {name} port {state}, so new connections fail: {advice}");
        *self.alarm.lock() = Some((Instant::now(), text));
    }

    pub(super) fn explain_alarm(&self) -> Option<String> {
        let (raised_at, text) = self.alarm.lock().clone()?;
        (raised_at.elapsed() < CONNECTIONS_ALARM_TIME).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_leave_the_process_files_and_memory_of_its_own() {
        assert_eq!([256, 1_024, 20_000].map(count_client_files), [192, 768, 18_750]);
        assert_eq!(PortRule::grpc_within(512 << 20).connections_max, 512);
        assert_eq!(PortRule::grpc_within(u64::MAX).connections_max, GRPC_CONNECTIONS_MAX);
    }
}
