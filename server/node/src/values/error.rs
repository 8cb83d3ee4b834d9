//! Why a call on values has no answer.

use std::sync::Arc;

use switchboard_engine::{CommandStatus, FetchError, ValueLimitError};

use crate::{cluster::replicas::proposals::ProposalFailure, errors::NodeRefusal};

pub type ValueResult<T> = Result<T, ValueCallError>;

/// Why a call on values has no answer. A write whose condition fails has one: its reply.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ValueCallError {
    #[error("no leader of the value's shard has answered: see `switchboard cluster status`")]
    NoLeader,
    #[error("no leader has answered: the write may have taken effect")]
    OutcomeUnknown,
    #[error("the store is overloaded, or its disk is almost full")]
    Overloaded,
    #[error("the changes are too large for one write")]
    TooLarge,
    #[error("the response is full: ask for this key again")]
    ResponseFull,
    #[error("the write is invalid, or needs a newer storage format in the cell of its key")]
    Invalid,
    #[error(transparent)]
    TooLong(#[from] ValueLimitError),
    #[error("cannot read a value: {0}")]
    Unreadable(Arc<FetchError>),
    /// A node cannot take the call in its present state, such as an old storage format.
    #[error(transparent)]
    Refused(#[from] NodeRefusal),
}

impl ValueCallError {
    pub fn may_have_taken_effect(&self) -> bool {
        matches!(self, Self::OutcomeUnknown)
    }

    /// True if the call may succeed after an election or a restart.
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::NoLeader | Self::OutcomeUnknown => true,
            Self::Refused(refusal) => refusal.is_temporary(),
            _ => false,
        }
    }

    /// The error of a read that has waited in vain for an election. The last attempt has gone to
    /// the last known leader, but what is missing is a majority, and not that node.
    pub(crate) fn after_retries(self) -> Self {
        match self {
            Self::Refused(refusal) if refusal.is_from_lost_leader() => Self::NoLeader,
            other => other,
        }
    }
}

impl From<ProposalFailure> for ValueCallError {
    fn from(failure: ProposalFailure) -> Self {
        match failure {
            ProposalFailure::OutcomeUnknown => Self::OutcomeUnknown,
            ProposalFailure::Refused(CommandStatus::Unavailable) => Self::NoLeader,
            ProposalFailure::Refused(CommandStatus::Overloaded) | ProposalFailure::MemoryFull => {
                Self::Overloaded
            }
            ProposalFailure::Refused(CommandStatus::TooLarge) => Self::TooLarge,
            ProposalFailure::Refused(_) => Self::Invalid,
        }
    }
}
