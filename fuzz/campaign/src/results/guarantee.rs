//! The guarantees that a campaign checks.

use serde::{Deserialize, Serialize};

use crate::fault_kind::FaultKind;

/// The twelve guarantees of `docs/consistency.md`, and eleven more that the manual gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "`title` and `check` describe each")]
pub enum Guarantee {
    SentIsSafe,
    Values,
    Linearizable,
    ReplicasAgree,
    CorruptionDetected,
    Bounded,
    NothingMissed,
    ShownOnce,
    InOrder,
    OneConnection,
    DeadGatewayHidden,
    TicksAreTrue,
    Receipts,
    Encryption,
    MistakesRefused,
    Backups,
    Service,
    SendsAccepted,
    DirectoryAgrees,
    WatchesAgree,
    WebhookAgrees,
    Recovery,
}

impl Guarantee {
    pub(super) const ALL: [Self; 22] = [
        Self::SentIsSafe,
        Self::Values,
        Self::Linearizable,
        Self::ReplicasAgree,
        Self::CorruptionDetected,
        Self::Bounded,
        Self::NothingMissed,
        Self::ShownOnce,
        Self::InOrder,
        Self::OneConnection,
        Self::DeadGatewayHidden,
        Self::TicksAreTrue,
        Self::Receipts,
        Self::Encryption,
        Self::MistakesRefused,
        Self::Backups,
        Self::Service,
        Self::SendsAccepted,
        Self::DirectoryAgrees,
        Self::WatchesAgree,
        Self::WebhookAgrees,
        Self::Recovery,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::SentIsSafe => "1. Acknowledged writes are safe",
            Self::Values => "2. Values are linearizable",
            Self::Linearizable => "3. Linearizable per user",
            Self::ReplicasAgree => "4. Replicas agree",
            Self::CorruptionDetected => "5. Corruption is detected",
            Self::Bounded => "6. Everything is bounded",
            Self::NothingMissed => "7. No message is missed",
            Self::ShownOnce => "8. Delivered at least once, shown once",
            Self::InOrder => "9. In order",
            Self::OneConnection => "10. One valid connection per device",
            Self::DeadGatewayHidden => "11. A dead gateway is hidden at once",
            Self::TicksAreTrue => "12. A tick never lies",
            Self::Receipts => "Receipts come back",
            Self::Encryption => "Encrypted messages can be read",
            Self::MistakesRefused => "Harmful commands are refused",
            Self::Backups => "Backups can be restored",
            Self::Service => "One sick node harms nobody",
            Self::SendsAccepted => "A sound majority accepts sends",
            Self::DirectoryAgrees => "The directory knows who is connected",
            Self::WatchesAgree => "Watches know who is connected",
            Self::WebhookAgrees => "The webhook knows who is connected",
            Self::Recovery => "The system recovers",
        }
    }

    /// What one check is.
    pub(super) fn check(self) -> &'static str {
        match self {
            Self::SentIsSafe => "A message that was reported as sent has reached its recipient.",
            Self::NothingMissed => {
                "A connected device has a message within 30 s. The time begins again with each \
                 connection and after each episode of faults."
            }
            Self::ShownOnce => "A message is shown once, unchanged, and only to its recipient.",
            Self::InOrder => {
                "A message is shown after the earlier ones of its sender. On devices without \
                 encryption, its seq is also above all earlier ones."
            }
            Self::OneConnection => {
                "A device logs in twice: the second login has the higher epoch and the only \
                 session, and the first cannot remove a message. Or a revoked token is refused."
            }
            Self::DeadGatewayHidden => {
                "Look-ups hide the session of a gateway whose lease has ended. If the gateway \
                 runs, it has closed the connection before."
            }
            Self::Linearizable => {
                "One order of the calls explains all answers in 8 s of a user's history."
            }
            Self::ReplicasAgree => {
                "The replicas of a shard have the same hash after an episode. Besides, no message \
                 has a time that is more than 0.7 s ahead."
            }
            Self::CorruptionDetected => {
                "The scrubber names the file with a flipped bit, and so does the node, which \
                 refuses to start and names the repair. Or a damaged backup is refused with an \
                 offset."
            }
            Self::Bounded => {
                "A flooded mailbox refuses messages and stays within its limit. Or a full disk \
                 refuses values. The bounds of other queues are not checked."
            }
            Self::TicksAreTrue => {
                "A device is restored, used twice, purged, reinstalled or stolen, its mailbox fills \
                 or expires, or its clock is wrong. It or its successor shows all texts, the \
                 writer sees them as delivered, and a thief reads nothing new."
            }
            Self::Values => {
                "One order of the calls explains all answers in 8 s of a key's history. In it, a \
                 repeated write takes effect once, and an expired value is not read. Or a value \
                 has its content and lifetime after an accident."
            }
            Self::Receipts => {
                "The sender of a shown message gets its receipts, and none for a message that was \
                 not shown or not read."
            }
            Self::Encryption => {
                "A message arrives encrypted and is decrypted. No device reports a forged message \
                 or a changed key."
            }
            Self::MistakesRefused => {
                "The cluster refuses to remove a node with replicas, to apply an outdated plan, or \
                 to admit a member with an empty disk without --lost-disk. A member with `single` \
                 founds no cluster, and one on an older copy of its disk exits."
            }
            Self::Backups => {
                "After a restore, a mailbox or a value is as it was at the backup, a new seq or \
                 version is above all earlier ones, a conversation succeeds, or no attachment is \
                 missing. Or the old cluster of a cell serves nothing."
            }
            Self::Service => {
                "While one store is sick, the load balancer and each store that passes PING answer \
                 within 10 s. Or the sickness shows in `cluster status` within 30 s. Or a \
                 lost store closes no connection at a gateway, and delays no message by more than \
                 3 s if it is killed, and 6 s otherwise."
            }
            Self::SendsAccepted => {
                "While a sound majority of the stores is connected, our gateways and a gateway of \
                 one's own behind a balancer accept a message within 10 s."
            }
            Self::DirectoryAgrees => {
                "Within 10 s after an episode, a look-up returns a session of a device if it is \
                 connected, and none otherwise."
            }
            Self::WatchesAgree => {
                "Within 10 s after an episode, a watch that resumes through a balancer has the \
                 same session of a device as the directory."
            }
            Self::WebhookAgrees => {
                "Within 10 s after an episode, the last event of a connected device is its \
                 `connected`. Besides, each ended session has its `disconnected`, and times agree \
                 with epochs. Episodes that kill all stores at once are left out."
            }
            Self::Recovery => {
                "The cluster is healthy within two minutes of an episode. Besides, no process \
                 exits by itself, and every message is accepted in the end."
            }
        }
    }

    /// Whether this fault puts the guarantee at risk. Checks count only in seeds with such a fault.
    pub(super) fn is_tested_by(self, fault: FaultKind) -> bool {
        use FaultKind::*;
        match self {
            Self::SentIsSafe => {
                matches!(
                    fault,
                    PowerCut
                        | CheckpointCut
                        | Blackout
                        | LostWrites
                        | FailingDisk
                        | FlippedBit
                        | DamagedSegment
                        | LostDisk
                        | GrowShrink
                        | MoveShard
                        | SplitShards
                        | MoveCells
                )
            }
            Self::NothingMissed => fault == KillBeforeSilence,
            _ => true,
        }
    }
}
