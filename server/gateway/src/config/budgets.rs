//! The settings for what one user may do in an hour.

use serde::{Deserialize, Serialize};
use switchboard_api::limits::{BUDGET_REFILL_NS, BUDGETS};
use switchboard_process::{config::Faults, settings};

settings! {
    /// What all devices of one user may do in an hour, or at once. The back end can multiply these
    /// amounts for a user.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct BudgetsConfig {
        /// Messages that a user may send in an hour. A copy for the user's own devices counts too.
        pub messages: u64 = 36_000,
        /// Bytes of message bodies that a user may send in an hour.
        pub message_bytes: u64 = 128 << 20,
        /// Messages that a user may mark as read in an hour.
        pub read_receipts: u64 = 36_000,
        /// Users to whom a user may write for the first time in an hour.
        pub new_recipients: u64 = 3_600,
        /// Keys of other devices that a user may claim in an hour.
        pub key_claims: u64 = 10_000,
        /// Bytes of keys and lists of devices that a user may publish in an hour.
        pub key_bytes: u64 = 8 << 20,
        /// Entries of the access list that a user may change in an hour. Removing a device counts
        /// as 50.
        pub account_changes: u64 = 10_000,
        /// Reports that a user may make in an hour.
        pub reports: u64 = 120,
    }
}

impl BudgetsConfig {
    /// The name and the amount of each budget, in the order of `v1::Budget`.
    pub(crate) fn amounts(&self) -> [(&'static str, u64); BUDGETS] {
        [
            ("messages", self.messages),
            ("message_bytes", self.message_bytes),
            ("read_receipts", self.read_receipts),
            ("new_recipients", self.new_recipients),
            ("key_claims", self.key_claims),
            ("key_bytes", self.key_bytes),
            ("account_changes", self.account_changes),
            ("reports", self.reports),
        ]
    }

    pub(super) fn validate(&self, faults: &mut Faults) {
        for (name, amount) in self.amounts() {
            faults.check_range(&format!("budgets.{name}"), amount, 1, BUDGET_REFILL_NS);
        }
    }
}
