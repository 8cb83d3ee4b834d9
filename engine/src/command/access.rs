//! Commands that protect users from each other.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Enqueue, RecordRef, byte_tag, session::decode_user};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u8_len, put_count, put_varint},
    command::is_valid_user,
    limits::{ACCESS_COMMAND_USERS_MAX, BUDGETS, REPORT_BYTES_MAX},
    redacted::Redacted,
};

/// Who may write to a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessPolicy {
    /// The default that comes with each message decides.
    #[default]
    Unset,
    /// Every user who is neither blocked nor forbidden.
    Everybody,
    /// Only allowed users.
    AllowedOnly,
}

byte_tag!(AccessPolicy, "access policy", Unset = 0, Everybody = 1, AllowedOnly = 2);

/// What an access list can say about another user. The marks are independent of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessMark {
    /// Messages are accepted and discarded.
    Blocked,
    /// Passes [`AccessPolicy::AllowedOnly`], and is no stranger.
    Allowed,
    /// Messages are refused under every policy.
    Forbidden,
    /// Messages wake no device.
    Muted,
}

byte_tag!(AccessMark, "access mark", Blocked = 1, Allowed = 2, Forbidden = 4, Muted = 8);

/// Changes the access list, the budgets or the reports of one user.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AccessCommand {
    /// Refused as a whole with `TooLarge` if the list would grow beyond its limit.
    Change(AccessChange),
    /// Never refused: the caller reads the debts, and holds the user back.
    Charge(BudgetCharge),
    /// Stores opaque bytes under an id. Refused with `MailboxFull` if too many reports of the user
    /// wait.
    AddReport([u8; 16], Bytes),
    /// Removes the report with this id, if there is one.
    RemoveReport([u8; 16]),
}

impl std::fmt::Debug for AccessCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Change(change) => f.debug_tuple("Change").field(change).finish(),
            Self::Charge(charge) => f.debug_tuple("Charge").field(charge).finish(),
            Self::AddReport(id, content) => {
                f.debug_tuple("AddReport").field(id).field(&Redacted(content)).finish()
            }
            Self::RemoveReport(id) => f.debug_tuple("RemoveReport").field(id).finish(),
        }
    }
}

/// A change of a user's access list and settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessChange {
    /// Each item has another user, a mark, and whether to set or to clear it.
    pub marks: Vec<(Bytes, AccessMark, bool)>,
    /// `None` keeps the policy.
    pub policy: Option<AccessPolicy>,
    /// Divides later costs, and cancels all debts. 0 changes nothing.
    pub budget_factor: u32,
    /// The list grows only up to this number of users with each mark.
    pub users_max: u32,
}

/// What a user has spent. A cost is the time in which a budget regains the spent amount.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BudgetCharge {
    /// The cost of [`NEW_RECIPIENTS_BUDGET`](crate::limits::NEW_RECIPIENTS_BUDGET) is charged once
    /// for each new one among `recipients`.
    pub costs_ns: [u64; BUDGETS],
    /// Each recipient, and whether the user has written to them. That is false if only a device has
    /// sent something by itself.
    pub recipients: Vec<(Bytes, bool)>,
}

/// An [`Enqueue`] that is subject to the recipient's policy and to the sender's share of the
/// mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EnqueueFromUser {
    /// Applies if the recipient has no policy.
    pub default_policy: AccessPolicy,
    /// If set, it is checked as in [`EnqueueForDevices`](crate::command::EnqueueForDevices).
    pub device_list_version: Option<u64>,
    /// The message.
    pub enqueue: Enqueue,
}

const CHANGE: u8 = 0;
const CHARGE: u8 = 1;
const ADD_REPORT: u8 = 2;
const REMOVE_REPORT: u8 = 3;

impl AccessCommand {
    pub(super) fn is_valid(&self) -> bool {
        fn are_valid<'a>(mut users: impl ExactSizeIterator<Item = &'a Bytes>) -> bool {
            users.len() <= ACCESS_COMMAND_USERS_MAX && users.all(|user| is_valid_user(user))
        }
        match self {
            Self::Change(change) => are_valid(change.marks.iter().map(|(user, ..)| user)),
            Self::Charge(charge) => are_valid(charge.recipients.iter().map(|(user, _)| user)),
            Self::AddReport(_, report) => report.len() <= REPORT_BYTES_MAX,
            Self::RemoveReport(_) => true,
        }
    }

    pub(super) fn encoded_len(&self) -> usize {
        1 + match self {
            Self::Change(change) => {
                let marks: usize = change.marks.iter().map(|(user, ..)| 3 + user.len()).sum();
                1 + usize::from(change.policy.is_some()) + 4 + 4 + 4 + marks
            }
            Self::Charge(charge) => {
                let costs: usize = charge.costs_ns.map(crate::codec::varint_len).iter().sum();
                costs + 4 + charge.recipients.iter().map(|(user, _)| 2 + user.len()).sum::<usize>()
            }
            Self::AddReport(id, report) => id.len() + 4 + report.len(),
            Self::RemoveReport(id) => id.len(),
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Change(change) => {
                out.put_slice(&[CHANGE, change.policy.is_some().into()]);
                out.extend(change.policy.map(AccessPolicy::to_u8));
                out.put_u32_le(change.budget_factor);
                out.put_u32_le(change.users_max);
                put_count(out, change.marks.len());
                for (user, mark, is_set) in &change.marks {
                    put_bytes_with_u8_len(out, user);
                    out.put_slice(&[mark.to_u8(), u8::from(*is_set)]);
                }
            }
            Self::Charge(charge) => {
                out.put_u8(CHARGE);
                for cost in &charge.costs_ns {
                    put_varint(out, *cost);
                }
                put_count(out, charge.recipients.len());
                for (user, has_written) in &charge.recipients {
                    put_bytes_with_u8_len(out, user);
                    out.put_u8(u8::from(*has_written));
                }
            }
            Self::AddReport(id, report) => {
                out.put_u8(ADD_REPORT);
                out.put_slice(id);
                put_count(out, report.len());
                out.put_slice(report);
            }
            Self::RemoveReport(id) => {
                out.put_u8(REMOVE_REPORT);
                out.put_slice(id);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        Ok(match reader.u8()? {
            CHANGE => Self::Change(AccessChange {
                policy: reader.optional("policy flag", AccessPolicy::decode)?,
                budget_factor: reader.u32()?,
                users_max: reader.u32()?,
                marks: reader.list(3, |it| {
                    Ok((decode_user(it)?, AccessMark::decode(it)?, it.bool("value of a mark")?))
                })?,
            }),
            CHARGE => Self::Charge(BudgetCharge {
                costs_ns: reader.varints()?,
                recipients: reader
                    .list(2, |it| Ok((decode_user(it)?, it.bool("recipient flag")?)))?,
            }),
            ADD_REPORT => {
                let id = reader.array()?;
                let len = reader.count(1)?;
                Self::AddReport(id, reader.bytes(len)?)
            }
            REMOVE_REPORT => Self::RemoveReport(reader.array()?),
            tag => return Err(DecodeError::Tag { what: "access command", tag, at }),
        })
    }
}

impl EnqueueFromUser {
    /// Creates the command.
    #[must_use]
    pub fn new(
        default_policy: AccessPolicy,
        device_list_version: Option<u64>,
        enqueue: Enqueue,
    ) -> Self {
        Self { default_policy, device_list_version, enqueue }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&[self.default_policy.to_u8(), self.device_list_version.is_some().into()]);
        if let Some(version) = self.device_list_version {
            put_varint(out, version);
        }
        self.enqueue.encode(out);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<(Self, RecordRef), DecodeError> {
        let default_policy = AccessPolicy::decode(reader)?;
        let device_list_version = reader.optional("version flag", ByteReader::varint)?;
        let (enqueue, record) = Enqueue::decode(reader)?;
        Ok((Self { default_policy, device_list_version, enqueue }, record))
    }
}
