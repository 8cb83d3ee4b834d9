//! The rules that `apply` keeps for the entries of formats that are no longer served.
//!
//! A directory has a tail of old entries, and replicas have their checkpoints at different entries. With
//! other rules, they would diverge. So these rules never change, and recorded runs pin them.
//!
//! Each constant is the first format with the present rule. Its comment says what holds before it.

/// Before it, the limits for receipts are a tenth of the limits for content.
pub const FORMAT_FULL_RECEIPT_LIMITS: u32 = 2;
/// Before it, the meta group removes ended chat processes, but no ended gateways.
pub const FORMAT_REMOVED_GATEWAYS: u32 = 2;
/// Before it, body files are not compressed.
pub const FORMAT_COMPRESSED_BODIES: u32 = 3;
/// Before it:
/// - The hash of a message id lacks the recipient. The entry that raises the format leaves a mark
///   behind those hashes.
/// - A mailbox has no history.
/// - The first device of a user does not get the messages that wait for the primary one.
pub const FORMAT_LISTED_DEVICES: u32 = 4;
/// Before it, no one-time keys are held in reserve: a stranger can claim all of them.
pub const FORMAT_ACCESS: u32 = 5;
/// Before it, a cluster has no values. So its rise turns hash tags on, whatever its number of shards.
pub const FORMAT_VALUES: u32 = 5;
/// Before it, a shard that moves to another cell does not mark its date as foreign.
pub const FORMAT_DATES: u32 = 6;
/// Before it, each remembered reply has a record of its own.
pub const FORMAT_REPLY_BLOCKS: u32 = 6;
/// Before it, the whole key of a value selects its shard. That stays so if a value could move.
pub const FORMAT_HASH_TAGS: u32 = 7;
/// Before it, the meta group refuses `SetIntent`.
pub const FORMAT_INTENT: u32 = 8;
/// Before it, a trim removes values bucket by bucket, and not by their names.
pub const FORMAT_SMALL_TRIMS: u32 = 8;
/// Before it, a message for the primary device alone is copied to a new device.
pub const FORMAT_MESSAGES_FOR_ONE_DEVICE: u32 = 9;
/// Before it, a revocation has no cause, and its time is forgotten when it leaves the table.
pub const FORMAT_LASTING_REVOCATIONS: u32 = 9;
/// Before it, a shard holds at most [`REVOCATIONS_MAX`](crate::limits::REVOCATIONS_MAX) revocations,
/// and a trim removes them in its last step. A revoked session has no flag, until the entry that raises
/// the format sets it.
pub const FORMAT_UNLIMITED_REVOCATIONS: u32 = 10;
