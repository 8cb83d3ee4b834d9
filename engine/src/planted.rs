//! Deliberate bugs. A test activates ("plants") a bug to prove that the tests can find it.
//!
//! Without the feature `planted-bugs`, [`PlantedBug::is_planted`] is always false and the compiler
//! removes every planted bug. With the feature, a test plants one bug at a time for its own thread.
//! This is enough, because simulations run on the thread of their test. A spawned process reads the
//! name of the bug to plant from the environment variable `PLANTED_BUG`.

/// A named bug that tests can plant. Each crate defines its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlantedBug(pub &'static str);

#[cfg(not(feature = "planted-bugs"))]
impl PlantedBug {
    /// Always false, because the feature `planted-bugs` is off.
    #[must_use]
    pub const fn is_planted(self) -> bool {
        false
    }
}

#[cfg(feature = "planted-bugs")]
mod active_bug {
    use std::cell::Cell;
    use std::sync::LazyLock;

    use super::PlantedBug;

    thread_local! {
        static BUG_OF_THREAD: Cell<Option<PlantedBug>> = const { Cell::new(None) };
    }
    static BUG_OF_PROCESS: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("PLANTED_BUG").ok());

    impl PlantedBug {
        /// Whether the bug is planted for the calling thread or for the process.
        #[must_use]
        pub fn is_planted(self) -> bool {
            BUG_OF_THREAD.get() == Some(self) || BUG_OF_PROCESS.as_deref() == Some(self.0)
        }

        /// Plants the bug for everything that runs on this thread, until the guard is dropped.
        #[must_use]
        pub fn plant(self) -> PlantGuard {
            PlantGuard(BUG_OF_THREAD.replace(Some(self)))
        }
    }

    /// Guard returned by [`PlantedBug::plant`]. Dropping it brings back the bug from before, if any.
    #[derive(Debug)]
    pub struct PlantGuard(Option<PlantedBug>);

    impl Drop for PlantGuard {
        fn drop(&mut self) {
            BUG_OF_THREAD.set(self.0);
        }
    }
}

#[cfg(feature = "planted-bugs")]
pub use active_bug::PlantGuard;

/// Frames are written but not synced.
pub const SKIPPED_SYNC: PlantedBug = PlantedBug("skipped-sync");
/// Segments are recycled when a purge is queued, before the purge is durable.
pub const EARLY_RECYCLE: PlantedBug = PlantedBug("early-recycle");
/// A frame stores an older frame's CRC in place of the previous frame's CRC.
pub const WRONG_CHAIN: PlantedBug = PlantedBug("wrong-chain");
/// A segment is reused while a reader still uses it.
pub const HELD_SEGMENT_REUSED: PlantedBug = PlantedBug("held-segment-reused");
/// A new segment header omits votes, so that only an older segment contains them.
pub const VOTE_LEFT_BEHIND: PlantedBug = PlantedBug("vote-left-behind");
/// Recovery does not sync the last frame before the log continues after it.
pub const LAST_FRAME_NOT_SECURED: PlantedBug = PlantedBug("last-frame-not-secured");
/// A checkpoint refers to body files that are not synced.
pub const BODY_FILES_NOT_SYNCED: PlantedBug = PlantedBug("body-files-not-synced");
/// A checkpoint refers to id files that are not synced.
pub const ID_FILES_NOT_SYNCED: PlantedBug = PlantedBug("id-files-not-synced");
/// A checkpoint is renamed, but its directory is not synced.
pub const CHECKPOINT_NAME_NOT_SYNCED: PlantedBug = PlantedBug("checkpoint-name-not-synced");
/// The log is purged before the checkpoint is durable.
pub const EARLY_PURGE: PlantedBug = PlantedBug("early-purge");
/// An older checkpoint's files are removed before the newer checkpoint's rename is durable.
pub const EARLY_REMOVAL: PlantedBug = PlantedBug("early-removal");
/// A shard still applies the commands of users whom it has handed over.
pub const WRITE_AFTER_SEAL: PlantedBug = PlantedBug("write-after-seal");
/// The date never follows a clock that was set back.
pub const UNCORRECTED_DATE: PlantedBug = PlantedBug("uncorrected-date");
/// A lack of file descriptors counts as a failure of the disk.
pub const NO_DESCRIPTOR_IS_FATAL: PlantedBug = PlantedBug("no-descriptor-is-fatal");
/// A log opens although its newest segment was cut short.
pub const SHORT_LOG_OPENS: PlantedBug = PlantedBug("short-log-opens");
/// A compaction leaves body files alone.
pub const DEAD_BODIES_STAY: PlantedBug = PlantedBug("dead-bodies-stay");
/// A restore continues after its backup, and ignores that the backup may have been restored before.
pub const RESTORE_WITHOUT_DATE: PlantedBug = PlantedBug("restore-without-date");
/// A restored copy keeps the values by which the original owns the storage of files.
pub const COPY_OWNS_FILES: PlantedBug = PlantedBug("copy-owns-files");
/// A backup leaves no note for the gateways, which then delete files that it refers to.
pub const BACKUP_NOT_NOTED: PlantedBug = PlantedBug("backup-not-noted");
/// A call other than a claim runs again although it has a mark.
pub const NO_MARKS: PlantedBug = PlantedBug("no-marks");
/// A connection hands a pushed message out although an earlier one is missing.
pub const PUSH_SKIPS_MESSAGES: PlantedBug = PlantedBug("push-skips-messages");
/// A value that is deleted in time gives a notice too.
pub const DELETE_GIVES_NOTICE: PlantedBug = PlantedBug("delete-gives-notice");
