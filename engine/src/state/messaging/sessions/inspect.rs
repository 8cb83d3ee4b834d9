//! Reads with which a leader decides what to propose. They change nothing, so replicas of any
//! release agree.

use std::collections::BTreeSet;

use crate::{
    DeviceId, Session,
    command::Claim,
    limits::USER_BUCKETS,
    reply::{ClaimReply, CommandStatus},
    state::ReplicatedState,
};

impl ReplicatedState {
    pub(crate) fn answer_repeated_claim(&self, claim: &Claim) -> Option<ClaimReply> {
        let device = &claim.device;
        let session = self.users.read(&device.user, |user| {
            let known = user.device(device.device)?;
            let keeps_token =
                claim.push_token.is_empty() || known.push_token() == Some(&claim.push_token);
            if keeps_token { known.session() } else { None }
        })?;
        let is_same_connection = session.connection_id == claim.connection_id
            && session.gateway_id == claim.gateway_id
            && session.incarnation == claim.incarnation;
        if !is_same_connection || self.revocations.read().has_revoked_after(device, session.epoch) {
            return None;
        }
        let mailbox = self.mailbox_stat(device, 0);
        Some(ClaimReply {
            epoch: session.epoch,
            connected_at_ms: session.connected_at_ms,
            tail: mailbox.tail,
            backlog: mailbox.messages,
            ..ClaimReply::refused(CommandStatus::Ok)
        })
    }

    pub(crate) fn newest_message_at_ms(&self, device: &DeviceId) -> u64 {
        let at_ms = self.users.read(&device.user, |user| {
            let newest = user.mailbox(device.device).iter().next_back()?;
            Some(newest.enqueued_at_ms())
        });
        self.calendar().recorded_unix_ms(at_ms.unwrap_or(0))
    }

    pub(crate) fn session_gateways(&self) -> BTreeSet<(u32, u64)> {
        self.users.session_gateways()
    }

    pub(crate) fn find_sessions(
        &self,
        gateways: &BTreeSet<(u32, u64)>,
        cursor: usize,
        count_min: usize,
    ) -> (Vec<Session>, Option<usize>) {
        let mut sessions = Vec::new();
        for index in cursor..USER_BUCKETS {
            if sessions.len() >= count_min {
                return (sessions, Some(index));
            }
            self.users.read_bucket(index, |bucket| {
                let Some(bucket) = bucket.filter(|it| it.totals().sessions > 0) else { return };
                bucket.for_each(|name, user| {
                    for device in user.devices() {
                        let Some(session) = device.session() else { continue };
                        if gateways.contains(&(session.gateway_id, session.incarnation)) {
                            let name = bytes::Bytes::copy_from_slice(name);
                            sessions.push(session.to_session(&name, device.number()));
                        }
                    }
                });
            });
        }
        (sessions, None)
    }
}
