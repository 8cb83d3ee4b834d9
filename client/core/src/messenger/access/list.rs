//! The access list of a user, and the changes that a device can make to it.

use switchboard_api::v1::{self, AccessEntry, GetAccessResponse, change_access_request::Item};

/// Who may write to a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessPolicy {
    /// As the operator has chosen for all users.
    #[default]
    ClusterDefault,
    /// Every user who is neither blocked nor forbidden.
    Everybody,
    /// Only allowed users.
    AllowedOnly,
}

/// A change of the access list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessChange {
    /// Nothing of this user arrives any more. The user is not told.
    Block(Vec<u8>),
    /// Ends a block. What the user has written before does not arrive.
    Unblock(Vec<u8>),
    /// Lets a user write under [`AccessPolicy::AllowedOnly`].
    Allow(Vec<u8>),
    /// Takes back [`Self::Allow`].
    Disallow(Vec<u8>),
    /// Sets who may write.
    Policy(AccessPolicy),
}

impl From<AccessChange> for Item {
    fn from(change: AccessChange) -> Self {
        let (user, blocked, allowed) = match change {
            AccessChange::Block(user) => (user, Some(true), None),
            AccessChange::Unblock(user) => (user, Some(false), None),
            AccessChange::Allow(user) => (user, None, Some(true)),
            AccessChange::Disallow(user) => (user, None, Some(false)),
            AccessChange::Policy(policy) => {
                let policy = match policy {
                    AccessPolicy::ClusterDefault => v1::AccessPolicy::ClusterDefault,
                    AccessPolicy::Everybody => v1::AccessPolicy::Everybody,
                    AccessPolicy::AllowedOnly => v1::AccessPolicy::AllowedOnly,
                };
                return Self { policy: Some(policy.into()), ..Self::default() };
            }
        };
        let entry = AccessEntry { user: user.into(), blocked, allowed, ..AccessEntry::default() };
        Self { entries: vec![entry], ..Self::default() }
    }
}

/// The access list as a device knows it, with its own changes. The users are in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessList {
    /// Nothing of these users arrives.
    pub blocked: Vec<Vec<u8>>,
    /// These users may write under [`AccessPolicy::AllowedOnly`].
    pub allowed: Vec<Vec<u8>>,
    /// The back end has forbidden these users to write.
    pub forbidden: Vec<Vec<u8>>,
    /// Who may write.
    pub policy: AccessPolicy,
    /// Whether the server has yet to answer a change of this device.
    pub has_unsent_changes: bool,
    /// The messages of these users wake no device. It follows the settings of the conversations.
    pub(crate) muted: Vec<Vec<u8>>,
}

impl AccessList {
    pub(super) fn new(confirmed: &GetAccessResponse, unsent: &[Item]) -> Self {
        let mut list = confirmed.clone();
        unsent.iter().for_each(|change| apply_change(&mut list, change));
        let users = |has_flag: fn(&AccessEntry) -> bool| {
            list.entries.iter().filter(|it| has_flag(it)).map(|it| it.user.to_vec()).collect()
        };
        Self {
            blocked: users(AccessEntry::blocked),
            allowed: users(AccessEntry::allowed),
            forbidden: users(AccessEntry::forbidden),
            policy: match list.policy() {
                v1::AccessPolicy::ClusterDefault => AccessPolicy::ClusterDefault,
                v1::AccessPolicy::Everybody => AccessPolicy::Everybody,
                v1::AccessPolicy::AllowedOnly => AccessPolicy::AllowedOnly,
            },
            has_unsent_changes: !unsent.is_empty(),
            muted: users(AccessEntry::muted),
        }
    }

    /// Whether `blocked` has this user.
    #[must_use]
    pub fn is_blocked(&self, user: &[u8]) -> bool {
        self.blocked.binary_search_by(|it| it[..].cmp(user)).is_ok()
    }
}

pub(super) fn apply_change(list: &mut GetAccessResponse, change: &Item) {
    list.policy = change.policy.unwrap_or(list.policy);
    for new in &change.entries {
        match list.entries.binary_search_by(|it| it.user.cmp(&new.user)) {
            Ok(at) => {
                let old = &mut list.entries[at];
                (old.blocked, old.allowed) =
                    (new.blocked.or(old.blocked), new.allowed.or(old.allowed));
                old.muted = new.muted.or(old.muted);
            }
            Err(at) => list.entries.insert(at, new.clone()),
        }
    }
}
