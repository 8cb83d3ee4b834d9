//! Formats: the file and message versions that a build supports.
//!
//! Entries, votes, memberships, checkpoints, exports and messages between nodes each begin with a
//! version of their own. A *format* is one number that stands for a set of these versions.
//!
//! A build reads all formats from its oldest to its newest. It writes the *active* format of its
//! cluster, which is stored in the meta group. When every node can read the next format, a command
//! raises the active format. So a cluster can be upgraded node by node.
//!
//! A build serves clients only in its newest format, and in that of the release before. Older data is
//! [replayed], and then rises to [`FORMAT_OLDEST_SERVED`] by itself.
//!
//! | format | adds |
//! |---|---|
//! | 1 | |
//! | 2 | long push tokens, `ForgetPushToken`, full limits for receipts, removal of ended gateways |
//! | | `Revoke`, `Erase`, `ClaimWithToken`, API keys |
//! | 3 | public keys of devices, `EnqueueForDevices`, compressed body files |
//! | 4 | `SetListedDevices`, the history of a mailbox, waiting messages for a first device |
//! | | the recipient in the hash of a message id |
//! | 5 | `Access`, `EnqueueFromUser`, one-time keys in reserve, `WriteValue`, `Split`, `HandOver` |
//! | 6 | `CorrectDate`, removed cells, the default number of shards, blocks of remembered replies |
//! | | `WriteBatch`, the compact count of the values' memory |
//! | | hashes, sets, values above 512 KiB, flushes |
//! | 7 | `StepEffects`, `UseHashTags`, sorted sets, keys above 1 KiB |
//! | 8 | `SetIntent`; a trim goes by names, in pieces that the leader chooses |
//! | 9 | messages for one device, lasting revocations, `RequireFormat` |
//! | 10 | `Marked`, `CancelClaim`, `ClaimShared` |
//! | | revocations without a limit, flags of revoked sessions, `RevokeRemovedDevice` |
//! | 11 | `ClaimWithUserToken`, `ClaimSharedWithUserToken`, revocations that a removal does not replace |
//! | | `StepEffects` above 1.75 MiB |
//! | | no limit for the number of marks; no mark for an ack of earlier seqs |
//! | | ended tabs, `ResumeTab`, the mark of an unused primary device, the logins of primary devices |
//! | | one record in an export for all copies of a message |
//! | | `SetExpiryRule`, `AckNotices`; rules, notices and the times of flushes among the values |
//! | | `EnqueueWithDeadline`; an ack deletes the deadlines of its messages |

pub mod replayed;

/// The oldest format that this build reads. The founding of a cluster begins in it too.
pub const FORMAT_OLDEST: u32 = 1;
/// The oldest format in which this build serves clients: the newest one of the release before.
pub const FORMAT_OLDEST_SERVED: u32 = 10;
/// The newest format that this build reads.
pub const FORMAT_NEWEST: u32 = 11;
/// The first format in which [`StepEffects`](crate::command::StepEffects) may be longer than other commands.
pub(crate) const FORMAT_LARGE_STEPS: u32 = 11;
/// The first format in which a claim can say that its token names no device.
pub(crate) const FORMAT_USER_TOKENS: u32 = 11;
/// From this format on, a shard keeps each mark for its whole life, and an ack of earlier seqs leaves none.
pub(crate) const FORMAT_LASTING_MARKS: u32 = 11;
/// The first format in which a tab outlives its session, and can be resumed.
pub(crate) const FORMAT_RESUMED_TABS: u32 = 11;
/// From this format on, an export has the record of a message once, and not once for each device.
pub(crate) const FORMAT_SHARED_BODIES: u32 = 11;
/// From this format on, a user whose first device is not the primary one is marked, and the logins of
/// primary devices are remembered.
pub(crate) const FORMAT_UNUSED_PRIMARY: u32 = 11;
/// The first format in which a namespace can keep its expired values.
pub(crate) const FORMAT_KEPT_EXPIRIES: u32 = 11;
/// The first format in which a message can have a deadline.
pub(crate) const FORMAT_DEADLINES: u32 = 11;

const _: () =
    assert!(FORMAT_OLDEST < FORMAT_OLDEST_SERVED && FORMAT_OLDEST_SERVED <= FORMAT_NEWEST);

/// What only the newest format can do. Code outside the engine asks for a feature, and compares no numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FormatFeature {
    /// The effects of steps may be longer than other commands.
    LargeSteps,
    /// A claim can say that its token names no device.
    UserTokens,
    /// A tab outlives its session, and can be resumed.
    ResumedTabs,
    /// A user whose first device is not the primary one is marked.
    UnusedPrimary,
    /// A namespace can keep its expired values.
    KeptExpiries,
    /// A message can have a deadline.
    Deadlines,
}

impl FormatFeature {
    /// The oldest format that has this feature.
    #[must_use]
    pub const fn first_format(self) -> u32 {
        match self {
            Self::LargeSteps => FORMAT_LARGE_STEPS,
            Self::UserTokens => FORMAT_USER_TOKENS,
            Self::ResumedTabs => FORMAT_RESUMED_TABS,
            Self::UnusedPrimary => FORMAT_UNUSED_PRIMARY,
            Self::KeptExpiries => FORMAT_KEPT_EXPIRIES,
            Self::Deadlines => FORMAT_DEADLINES,
        }
    }

    /// True if `format` has this feature.
    #[must_use]
    pub const fn is_in(self, format: u32) -> bool {
        format >= self.first_format()
    }
}

/// The range of formats that a node can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Formats {
    /// The oldest format.
    pub oldest: u32,
    /// The newest format, not below the oldest.
    pub newest: u32,
}

impl Formats {
    /// The formats that this build can read.
    pub const OF_THIS_BUILD: Self = Self { oldest: FORMAT_OLDEST, newest: FORMAT_NEWEST };

    /// Whether a node with these formats can be a member of a cluster whose active format is
    /// `active`.
    ///
    /// ```
    /// use switchboard_engine::internal::Formats;
    /// let formats = Formats { oldest: 1, newest: 2 };
    /// assert!(formats.reads(1) && formats.reads(2) && !formats.reads(3));
    /// ```
    #[must_use]
    pub fn reads(self, active: u32) -> bool {
        (self.oldest..=self.newest).contains(&active)
    }
}

impl Default for Formats {
    fn default() -> Self {
        Self::OF_THIS_BUILD
    }
}

impl std::fmt::Display for Formats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { oldest, newest } = self;
        if oldest == newest { write!(f, "{oldest}") } else { write!(f, "{oldest} to {newest}") }
    }
}
