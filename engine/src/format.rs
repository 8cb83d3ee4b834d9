//! Formats: the file and message versions that a build supports.
//!
//! Entries, votes, memberships, checkpoints, exports and messages between nodes each begin with a
//! version of their own. A *format* is one number that stands for a set of these versions.
//!
//! A build reads all formats from its oldest to its newest. It writes the *active* format of its
//! cluster, which is stored in the meta group. When every node can read the next format, a command
//! raises the active format. So a cluster can be upgraded node by node.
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

/// The oldest format that this build reads.
pub const FORMAT_OLDEST: u32 = 1;
/// The newest format that this build reads.
pub const FORMAT_NEWEST: u32 = 11;
/// The first format with push tokens of more than 512 bytes and with `ForgetPushToken`.
pub const FORMAT_PUSH_TOKENS: u32 = 2;
/// The first format in which receipts have the same limits as content. In earlier formats, the
/// limits for receipts are a tenth of the limits for content. A shard applies the higher limits
/// after a [`RaiseFormat`](crate::RaiseFormat).
pub const FORMAT_FULL_RECEIPT_LIMITS: u32 = 2;
/// The first format with [`Revoke`](crate::Revoke), [`Erase`](crate::Erase) and
/// [`ClaimWithToken`](crate::ClaimWithToken).
pub const FORMAT_REVOCATIONS: u32 = 2;
/// The first format with [`PublishKeys`](crate::PublishKeys), [`ClaimKey`](crate::ClaimKey),
/// [`SetDeviceList`](crate::SetDeviceList) and [`EnqueueForDevices`](crate::EnqueueForDevices).
pub const FORMAT_DEVICE_KEYS: u32 = 3;
/// The first format with [`SetListedDevices`](crate::SetListedDevices) and
/// [`MailboxHistory`](crate::MailboxHistory). From this format on, the first device of a user gets
/// the messages that wait for the primary one, and a message id can be used for several recipients.
pub const FORMAT_LISTED_DEVICES: u32 = 4;
/// The first format with access lists, budgets, shares of a mailbox and reports.
pub const FORMAT_ACCESS: u32 = 5;
/// The first format with [`WriteValue`](crate::WriteValue).
pub const FORMAT_VALUES: u32 = 5;
/// The first format in which shards can be split.
pub const FORMAT_SPLITS: u32 = 5;
/// The first format in which a cluster can be a cell.
pub const FORMAT_CELLS: u32 = 5;
/// The first format with [`CorrectDate`](crate::CorrectDate).
pub const FORMAT_DATES: u32 = 6;
/// From this format on, a node keeps a file that names the newest segment of its log.
pub const FORMAT_NEWEST_MARK: u32 = 6;
/// The first format in which nodes keep a history of their disks, and report it to each other.
pub const FORMAT_DISK_HISTORY: u32 = 6;
/// The first format in which a cell can be removed, and asks the others before it serves.
pub const FORMAT_CELL_REMOVAL: u32 = 6;
/// The first format with [`SplitCommand::NoteDefaultCount`](crate::SplitCommand).
pub const FORMAT_DEFAULT_SHARDS: u32 = 6;
/// The first format in which the remembered replies to neighbouring request ids share a record.
pub(crate) const FORMAT_REPLY_BLOCKS: u32 = 6;
/// The first format with [`ValueBatch`](crate::ValueBatch).
pub const FORMAT_BATCHES: u32 = 6;
/// The first format with [`WriteValue::counts_compactly`](crate::WriteValue::counts_compactly).
pub const FORMAT_COMPACT_VALUES: u32 = 6;
/// The first format with hashes and sets, values above 512 KiB, and flushes.
pub const FORMAT_FIELDS: u32 = 6;
/// The first format with [`AccessMark::Muted`](crate::AccessMark::Muted).
pub const FORMAT_MUTES: u32 = 6;
/// The first format with [`StepEffects`](crate::StepEffects).
pub const FORMAT_STEPS: u32 = 7;
/// The first format with [`KeyRouting::HashTag`](crate::KeyRouting::HashTag).
pub const FORMAT_HASH_TAGS: u32 = 7;
/// The first format with [`SortedSet`](crate::SortedSet).
pub const FORMAT_SORTED_SETS: u32 = 7;
/// The first format with keys above [`SHORT_KEY_BYTES_MAX`](crate::limits::SHORT_KEY_BYTES_MAX).
pub const FORMAT_LONG_KEYS: u32 = 7;
/// The first format with [`PlacementIntent`](crate::PlacementIntent).
pub const FORMAT_INTENT: u32 = 8;
/// From this format on, the leader chooses how much each step of a trim visits.
pub(crate) const FORMAT_SMALL_TRIMS: u32 = 8;
/// From this format on, a message for the primary device alone is not copied to a new device.
pub(crate) const FORMAT_MESSAGES_FOR_ONE_DEVICE: u32 = 9;
/// From this format on, the time of a revocation stays with its user after it has left the table.
pub(crate) const FORMAT_LASTING_REVOCATIONS: u32 = 9;
/// The first format with [`MarkedCommand`](crate::MarkedCommand) and [`CancelClaim`](crate::CancelClaim).
pub const FORMAT_CALL_MARKS: u32 = 10;
/// The first format with shared connections.
pub(crate) const FORMAT_TABS: u32 = 10;
/// The first format without [`REVOCATIONS_MAX`](crate::limits::REVOCATIONS_MAX).
pub(crate) const FORMAT_UNLIMITED_REVOCATIONS: u32 = 10;
/// The first format in which [`StepEffects`](crate::StepEffects) may be longer than other commands.
pub(crate) const FORMAT_LARGE_STEPS: u32 = 11;
/// The first format in which a claim can say that its token names no device.
pub(crate) const FORMAT_USER_TOKENS: u32 = 11;
/// The first format in which body files are compressed.
pub(crate) const FORMAT_COMPRESSED_BODIES: u32 = 3;
/// The first format with `AddApiKey` and `RemoveApiKey`.
pub const FORMAT_API_KEYS: u32 = 2;
/// The first format in which the meta group may remove ended gateways.
pub(crate) const FORMAT_REMOVED_GATEWAYS: u32 = 2;

const _: () = assert!(FORMAT_OLDEST >= 1 && FORMAT_OLDEST <= FORMAT_NEWEST);
const _: () = assert!(FORMAT_FULL_RECEIPT_LIMITS <= FORMAT_NEWEST);
const _: () = assert!(FORMAT_REVOCATIONS <= FORMAT_NEWEST);
const _: () = assert!(FORMAT_REMOVED_GATEWAYS <= FORMAT_NEWEST);
const _: () = assert!(FORMAT_API_KEYS <= FORMAT_NEWEST);
const _: () = assert!(FORMAT_COMPRESSED_BODIES <= FORMAT_NEWEST);
const _: () = assert!(FORMAT_DEVICE_KEYS <= FORMAT_NEWEST);

/// What a format can do. Code outside the engine asks for a feature, and compares no numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum FormatFeature {
    ApiKeys,
    PushTokens,
    Revocations,
    DeviceKeys,
    ListedDevices,
    Access,
    Cells,
    Splits,
    Values,
    Batches,
    CellRemoval,
    CompactValues,
    Dates,
    DefaultShards,
    DiskHistory,
    Fields,
    Mutes,
    NewestMark,
    HashTags,
    LongKeys,
    SortedSets,
    Steps,
    LargeSteps,
    Intent,
    CallMarks,
    Tabs,
    UnlimitedRevocations,
    UserTokens,
}

impl FormatFeature {
    #[must_use]
    pub const fn first_format(self) -> u32 {
        match self {
            Self::ApiKeys => FORMAT_API_KEYS,
            Self::PushTokens => FORMAT_PUSH_TOKENS,
            Self::Revocations => FORMAT_REVOCATIONS,
            Self::DeviceKeys => FORMAT_DEVICE_KEYS,
            Self::ListedDevices => FORMAT_LISTED_DEVICES,
            Self::Access => FORMAT_ACCESS,
            Self::Cells => FORMAT_CELLS,
            Self::Splits => FORMAT_SPLITS,
            Self::Values => FORMAT_VALUES,
            Self::Batches => FORMAT_BATCHES,
            Self::CellRemoval => FORMAT_CELL_REMOVAL,
            Self::CompactValues => FORMAT_COMPACT_VALUES,
            Self::Dates => FORMAT_DATES,
            Self::DefaultShards => FORMAT_DEFAULT_SHARDS,
            Self::DiskHistory => FORMAT_DISK_HISTORY,
            Self::Fields => FORMAT_FIELDS,
            Self::Mutes => FORMAT_MUTES,
            Self::NewestMark => FORMAT_NEWEST_MARK,
            Self::HashTags => FORMAT_HASH_TAGS,
            Self::LongKeys => FORMAT_LONG_KEYS,
            Self::SortedSets => FORMAT_SORTED_SETS,
            Self::Steps => FORMAT_STEPS,
            Self::LargeSteps => FORMAT_LARGE_STEPS,
            Self::Intent => FORMAT_INTENT,
            Self::CallMarks => FORMAT_CALL_MARKS,
            Self::Tabs => FORMAT_TABS,
            Self::UnlimitedRevocations => FORMAT_UNLIMITED_REVOCATIONS,
            Self::UserTokens => FORMAT_USER_TOKENS,
        }
    }

    #[must_use]
    pub const fn is_in(self, format: u32) -> bool {
        format >= self.first_format()
    }
}

/// The range of formats that a node can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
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
    /// use switchboard_engine::Formats;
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
