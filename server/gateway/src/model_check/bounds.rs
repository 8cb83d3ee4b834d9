//! What may happen in a run of the model checker.

/// A bug that the checker has to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InjectedBug {
    /// A chat looks up the recipient's sessions before it stores the message.
    LookUpBeforeEnqueue,
    /// A gateway drops the pushes for a connection whose claim is not answered yet.
    PushesDroppedDuringClaim,
    /// Gateways never reconcile.
    NoReconciliation,
    /// The store does not hide the sessions of ended incarnations.
    EndedSessionsReturned,
    /// The store does not check the epoch of an ack.
    AcksNotFenced,
    /// The sender's gateway answers a direct receipt before the device has stored it.
    WrittenReceiptsCountAsAcknowledged,
    /// A direct receipt without an answer is never stored.
    NoReceiptTimeout,
}

/// How often each event may happen in a run.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ExplorationBounds {
    pub(super) messages: u8,
    /// How often the device connects to each of the two gateways.
    pub(super) connects: [u8; 2],
    pub(super) chat_deaths: u8,
    pub(super) lease_ends: u8,
    /// How often a gateway may detect a lost connection and release its session.
    pub(super) detected_disconnects: u8,
    pub(super) acks: u8,
    pub(super) reconciliations: u8,
    /// Number of messages for which the sender accepts a direct receipt. These are the first ones.
    pub(super) direct_receipts: u8,
    /// How often a direct receipt or its answer may be lost, be overdue, or find the sender crashed.
    pub(super) receipt_faults: u8,
    /// Whether every message between processes can be delayed. If false, the less important
    /// messages arrive at once. This leaves few enough interleavings to explore them all.
    pub(super) all_messages_are_slow: bool,
}

impl ExplorationBounds {
    /// Bounds for random runs.
    pub(super) fn large() -> Self {
        Self {
            messages: 7,
            connects: [3, 3],
            chat_deaths: 1,
            lease_ends: 2,
            detected_disconnects: 3,
            acks: 6,
            reconciliations: 3,
            direct_receipts: 5,
            receipt_faults: 3,
            all_messages_are_slow: true,
        }
    }
}
