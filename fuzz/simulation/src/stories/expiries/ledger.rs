//! Compares the notices that workers get with what the writers were told.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use parking_lot::Mutex;
use switchboard_campaign::checks::Guarantee;
use switchboard_engine::types::ExpiryReceipt;

use crate::stories::scene::Scene;

/// What a notice has to say. No two writes have the same content.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NoticeContent {
    pub(super) user: Option<Vec<u8>>,
    pub(super) key: Vec<u8>,
    pub(super) data: Vec<u8>,
}

impl fmt::Display for NoticeContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_deref().unwrap_or(b"nobody").escape_ascii();
        write!(f, "`{}` of {user} ({} bytes)", self.key.escape_ascii(), self.data.len())
    }
}

/// What became of a value or a deadline, as far as its writer knows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    /// It gives one notice or none.
    Unknown,
    Expired,
    /// It was deleted, renewed or acknowledged in time, or it was never stored.
    Settled,
    /// The erasure of its user was answered at this time. Only earlier takes may have a notice.
    Erased(Instant),
}

struct LedgerEntry {
    fate: Fate,
    /// The receipt of its notice, and when the last take that has got it began.
    taken: Option<(ExpiryReceipt, Instant)>,
    /// True once a worker has lived to act on the notice.
    is_handled: bool,
    acknowledged_at: Option<Instant>,
}

pub(super) struct NoticeLedger {
    scene: Scene,
    entries: Mutex<BTreeMap<NoticeContent, LedgerEntry>>,
}

impl NoticeLedger {
    pub(super) fn new(scene: Scene) -> Self {
        Self { scene, entries: Mutex::default() }
    }

    /// Call this with [`Fate::Unknown`] before each call that may change the fate.
    pub(super) fn set_fate(&self, content: &NoticeContent, fate: Fate) {
        tracing::debug!("{content} is {fate:?}");
        let new = LedgerEntry { fate, taken: None, is_handled: false, acknowledged_at: None };
        self.entries.lock().entry(content.clone()).or_insert(new).fate = fate;
    }

    pub(super) fn on_taken(&self, content: &NoticeContent, receipt: ExpiryReceipt, began: Instant) {
        tracing::debug!("{content} is taken");
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(content) else {
            return self.check(false, content, "has a notice, but nobody has written it so");
        };
        let (first_receipt, last_began) = entry.taken.unwrap_or((receipt, began));
        self.check(receipt == first_receipt, content, "gives two different notices");
        let is_back = entry.acknowledged_at.is_some_and(|at| at < began);
        self.check(!is_back, content, "comes again after its acknowledgement");
        entry.taken = Some((receipt, began.max(last_began)));
    }

    pub(super) fn on_handled(&self, content: &NoticeContent) {
        if let Some(entry) = self.entries.lock().get_mut(content) {
            entry.is_handled = true;
        }
    }

    pub(super) fn on_acknowledged(&self, content: &NoticeContent) {
        if let Some(entry) = self.entries.lock().get_mut(content) {
            entry.acknowledged_at.get_or_insert_with(Instant::now);
        }
    }

    /// Fails while a worker has yet to act on something that has expired.
    pub(super) fn find_missing(&self) -> Result<(), String> {
        for (content, entry) in self.entries.lock().iter() {
            if matches!(entry.fate, Fate::Expired) && !entry.is_handled {
                return Err(format!("{content} has expired, but no worker has its notice"));
            }
        }
        Ok(())
    }

    pub(super) fn check_fates(&self) {
        for (content, entry) in self.entries.lock().iter() {
            match entry.fate {
                Fate::Unknown | Fate::Expired => {}
                Fate::Settled => {
                    let violation = "was settled in time, and gives a notice too";
                    self.check(entry.taken.is_none(), content, violation);
                }
                Fate::Erased(erased_at) => {
                    let is_gone = entry.taken.is_none_or(|(_, began)| began <= erased_at);
                    self.check(is_gone, content, "has a notice after the erasure of its user");
                }
            }
        }
    }

    fn check(&self, is_kept: bool, content: &NoticeContent, violation: &str) {
        self.scene.check(Guarantee::Values, is_kept, format_args!("{content} {violation}"));
    }
}
