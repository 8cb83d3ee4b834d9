//! What each frame takes from its user's budgets.

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{file_request::Operation, key_request::Request},
    limits::BUDGETS,
    v1::{Budget, charge_request::Recipient},
};

use crate::{
    connection::ChargedFrame,
    limits::{DEVICE_REMOVAL_CHANGES, KEY_UPLOAD_BYTES_MIN},
};

#[derive(Clone, Debug, Default)]
pub(crate) struct Demand {
    /// The amount for each budget, indexed by [`Budget`].
    pub(super) amounts: [u64; BUDGETS],
    pub(super) recipient: Option<Recipient>,
}

impl Demand {
    pub(crate) fn of_frame(frame: ChargedFrame<'_>) -> Self {
        match frame {
            ChargedFrame::Send(send) => {
                let copies = 1 + usize::from(send.to_own_devices);
                let demand = Self::with_recipient(&send.to_user, send.is_automatic);
                demand
                    .and(Budget::Messages, copies)
                    .and(Budget::MessageBytes, copies * send.body.len())
            }
            ChargedFrame::Read(read) => {
                Self::default().and(Budget::ReadReceipts, read.message_ids.len())
            }
        }
    }

    pub(crate) fn of_request(user: &[u8], request: &Request) -> Self {
        let (budget, amount) = match request {
            Request::Publish(it) => (Budget::KeyBytes, it.encoded_len().max(KEY_UPLOAD_BYTES_MIN)),
            // Claims of the user's own keys are free: every message needs them, and they affect no
            // other user.
            Request::Claim(claim) if claim.user == user => return Self::default(),
            Request::Claim(claim) => (Budget::KeyClaims, claim.devices.len()),
            Request::Remove(_) => (Budget::AccountChanges, DEVICE_REMOVAL_CHANGES),
            Request::ChangeAccess(change) => (Budget::AccountChanges, change.entries.len().max(1)),
            Request::Report(_) => (Budget::Reports, 1),
            Request::File(it) => match it.operation() {
                Operation::Read | Operation::ReadIndex => return Self::default(),
                Operation::Write if !it.is_backup => return Self::default(),
                // These write records to the store.
                _ => (Budget::AccountChanges, 1),
            },
            Request::Devices(_) | Request::GetAccess(_) => return Self::default(),
        };
        Self::default().and(budget, amount)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.amounts == [0; BUDGETS]
    }

    fn with_recipient(user: &Bytes, is_automatic: bool) -> Self {
        Self { recipient: Some(Recipient { user: user.clone(), is_automatic }), ..Self::default() }
    }

    fn and(mut self, budget: Budget, amount: usize) -> Self {
        self.amounts[budget as usize] = amount as u64;
        self
    }
}
