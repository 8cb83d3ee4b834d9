//! Runs each marked call once, and answers its other attempts from its mark.
//!
//! | command | leaves a mark | is refused by a mark |
//! |---|---|---|
//! | `Marked` | yes | yes |
//! | a marked ack of seqs below its position | from format 11 on no, because no later message gets such a seq | yes |
//! | such an ack without an epoch, if its device can inherit one of its seqs again | yes | yes |
//! | a claim | no, so an ordinary login stores nothing more | yes |
//! | `CancelClaim` | that of its claim | no |

use super::{
    ApplyContext, ReplicatedState,
    marks::Mark,
    messaging::device_rules::{has_named_message, may_inherit_again},
};
use crate::{
    command::{
        ALL_DEVICES, Ack, CancelClaim, Claim, ClaimReply, Command, CommandStatus, DeviceId, MarkId,
        MarkedCommand, Purge, Release, ReleaseReply, Reply, TabRefusal, Unregister,
    },
    format::FORMAT_LASTING_MARKS,
    planted,
    state::SessionRecord,
};

/// Whether a command would add a mark, if it were applied next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkNeed {
    None,
    /// The command has a mark already, and so changes nothing.
    Repeat,
    /// The command leaves a mark, and removes waiting messages, logs in for them, or cancels a session.
    ForDrain,
    New,
}

impl ReplicatedState {
    pub(crate) fn find_mark(&self, id: MarkId) -> Option<Mark> {
        self.marks.read().get(id)
    }

    pub(crate) fn has_mark_backlog(&self, now_ms: u64) -> bool {
        self.marks.read().has_backlog(now_ms)
    }

    pub(crate) fn mark_need(&self, command: &Command) -> MarkNeed {
        let has_mark = |id| self.find_mark(id).is_some();
        match command {
            Command::CancelClaim(cancel) if !cancel.mark_id().is_some_and(has_mark) => {
                let ends_session = self.find_cancelled_session(cancel).is_some();
                if ends_session { MarkNeed::ForDrain } else { MarkNeed::New }
            }
            Command::Marked(marked) if has_mark(marked.id) => MarkNeed::Repeat,
            Command::Marked(marked) => {
                let next_position = self.header.read().last_position().saturating_add(1);
                if !self.leaves_mark(marked, next_position, self.format()) {
                    MarkNeed::None
                } else if marked.answer.is_none() && self.drains_messages(&marked.command) {
                    MarkNeed::ForDrain
                } else {
                    MarkNeed::New
                }
            }
            _ => MarkNeed::None,
        }
    }

    fn drains_messages(&self, command: &Command) -> bool {
        let has_messages = |device: &DeviceId| {
            self.users.read(&device.user, |user| !user.mailbox(device.device).is_empty())
        };
        match command {
            Command::Ack(ack) => self.acknowledges_messages(ack),
            Command::Purge(Purge { device, .. }) | Command::Unregister(Unregister { device }) => {
                has_messages(device)
            }
            Command::Erase(erase) => self
                .users
                .read(&erase.user, |user| user.devices().any(|device| device.has_messages())),
            _ => self.is_login_for_messages(command),
        }
    }

    fn acknowledges_messages(&self, ack: &Ack) -> bool {
        self.users.read(&ack.device.user, |user| {
            let Some(device) = user.device(ack.device.device) else { return false };
            let has_epoch = device.session().is_some_and(|session| session.epoch == ack.epoch);
            if device.is_ended_tab() || (ack.epoch != 0 && !has_epoch) {
                return false;
            }
            has_named_message(device.mailbox(), ack)
        })
    }

    /// False for a command whose later attempts can remove no message that its device gets after this one.
    /// Ask before the command runs.
    fn leaves_mark(&self, marked: &MarkedCommand, position: u64, format: u32) -> bool {
        let Command::Ack(ack) = &*marked.command else { return true };
        let has_only_earlier_seqs =
            ack.up_to_seq < position && ack.seqs.iter().all(|seq| *seq < position);
        if !has_only_earlier_seqs || marked.answer.is_some() || format < FORMAT_LASTING_MARKS {
            return true;
        }
        // A device inherits at a claim, whose new epoch fences an ack that has one.
        ack.epoch == 0 && self.users.read(&ack.device.user, |user| may_inherit_again(user, ack))
    }

    /// `run` applies the command inside `marked`.
    #[inline(never)]
    pub(super) fn apply_marked(
        &self,
        context: &ApplyContext,
        marked: &MarkedCommand,
        run: &dyn Fn(&Command) -> Reply,
    ) -> Reply {
        let command = &*marked.command;
        if planted::NO_MARKS.is_planted() && command.claim().is_none() && marked.answer.is_none() {
            return run(command);
        }
        if let Some(mark) = self.find_mark(marked.id) {
            return Reply::Repeat(Box::new(self.rebuild_reply(command, mark)));
        }
        let leaves_mark = self.leaves_mark(marked, context.position.get(), context.format.into());
        let reply = if let Some(status) = marked.answer {
            command.build_refusal(status)
        } else if let Some(first) = command.claim().and_then(|it| self.answer_repeated_claim(it)) {
            // The first attempt of a claim takes effect without a mark.
            Reply::Repeat(Box::new(Reply::Claimed(first)))
        } else {
            run(command)
        };
        // After these two the caller tries again, and that attempt must run.
        let is_final =
            !matches!(reply.status(), CommandStatus::Overloaded | CommandStatus::Unavailable);
        if is_final && leaves_mark {
            let mut numbers = numbers_of(&reply);
            if command.claim().is_some() {
                numbers[0] = marked.called_at_ms;
            }
            self.leave_mark(context, marked.id, reply.status(), numbers);
        }
        reply
    }

    fn leave_mark(
        &self,
        context: &ApplyContext,
        id: MarkId,
        status: CommandStatus,
        numbers: [u64; 2],
    ) {
        let mut marks = self.marks.write();
        if marks.get(id).is_none() {
            if !context.has_format(FORMAT_LASTING_MARKS) {
                marks.make_room();
            }
            let position = context.position.get();
            marks.insert(id, Mark { position, at_ms: context.now_ms, status, numbers });
        }
    }

    /// `run` applies the claim.
    pub(super) fn claim_unless_marked(&self, claim: &Claim, run: impl FnOnce() -> Reply) -> Reply {
        match self.answer_marked_claim(claim) {
            Some(first) => Reply::Repeat(Box::new(first)),
            None => run(),
        }
    }

    #[inline(never)]
    pub(super) fn cancel_claim(
        &self,
        context: &ApplyContext,
        command: &CancelClaim,
    ) -> ReleaseReply {
        if let Some(id) = command.mark_id() {
            self.leave_mark(context, id, CommandStatus::Ok, [0, 0]);
        }
        let Some(session) = self.find_cancelled_session(command) else {
            return ReleaseReply { status: CommandStatus::Ok, session: None };
        };
        let release = Release { device: command.device.clone(), epoch: session.epoch };
        self.sessions().release(context, &release)
    }

    /// The session that the cancelled claim has got, unless it has ended.
    fn find_cancelled_session(&self, command: &CancelClaim) -> Option<SessionRecord> {
        let CancelClaim { device, gateway_id, incarnation, connection_id } = command;
        let session =
            self.users.read(&device.user, |user| user.device(device.device)?.session())?;
        let is_same_connection = session.gateway_id == *gateway_id
            && session.incarnation == *incarnation
            && session.connection_id == *connection_id;
        is_same_connection.then_some(session)
    }

    /// The reply to a claim whose connection has the device's session already.
    pub(crate) fn answer_repeated_claim(&self, claim: &Claim) -> Option<ClaimReply> {
        self.logins().answer_repeated_claim(claim, &self.mailboxes())
    }

    /// The reply to a claim that must not run, because it was repeated or cancelled.
    pub(crate) fn answer_marked_claim(&self, claim: &Claim) -> Option<Reply> {
        if self.marks.read().is_empty() {
            return None;
        }
        let mark = self.find_mark(MarkId::of_claim(claim)?)?;
        Some(self.rebuild_claim_reply(claim, mark))
    }

    /// When the client has made the claim of `session`. A delayed claim may be committed much later.
    pub(crate) fn claim_time_ms(&self, device: &DeviceId, session: &SessionRecord) -> u64 {
        let SessionRecord { gateway_id, incarnation, connection_id, .. } = *session;
        let id = MarkId::of_connection(device, gateway_id, incarnation, connection_id);
        let mark = id.and_then(|id| self.find_mark(id));
        let called_at_ms = mark.map_or(0, |mark| mark.numbers[0]);
        if called_at_ms > 0 { called_at_ms } else { session.connected_at_ms }
    }

    fn rebuild_claim_reply(&self, claim: &Claim, mark: Mark) -> Reply {
        if let Some(refusal) = TabRefusal::from_number(mark.numbers[1]) {
            return Reply::TabRefused(refusal);
        }
        if mark.status != CommandStatus::Ok {
            return Reply::Claimed(ClaimReply::refused(mark.status));
        }
        let first = self.answer_repeated_claim(claim);
        Reply::Claimed(first.unwrap_or_else(|| ClaimReply::refused(CommandStatus::Duplicate)))
    }

    /// The inverse of [`numbers_of`].
    fn rebuild_reply(&self, command: &Command, mark: Mark) -> Reply {
        if let Some(claim) = command.claim() {
            return self.rebuild_claim_reply(claim, mark);
        }
        let mut reply = command.build_refusal(mark.status);
        if mark.status != CommandStatus::Ok {
            return reply;
        }
        let [first, second] = mark.numbers;
        // The caller of a revocation waits until the sessions that remain have ended.
        let revoked_sessions =
            |device| self.logins().sessions_claimed_before(&device, mark.position);
        match (command, &mut reply) {
            (
                Command::Revoke(revoke) | Command::RevokeRemovedDevice(revoke),
                Reply::Revoked(reply),
            ) => {
                reply.revoked_at_ms = first;
                let login = self.sessions().find_login_device(&revoke.device, self.log_time_ms());
                reply.sessions = revoked_sessions(login);
            }
            (Command::Erase(erase), Reply::Erased(reply)) => {
                reply.devices = first as u32;
                reply.messages = second;
                reply.sessions = revoked_sessions(DeviceId::new(erase.user.clone(), ALL_DEVICES));
            }
            (_, Reply::Unregistered(reply)) => reply.messages = first,
            (_, Reply::Acked(reply)) => {
                reply.ack_floor = first;
                reply.removed = second as u32;
            }
            (_, Reply::Purged(reply)) => {
                reply.messages = first;
                reply.bytes = second;
            }
            (_, Reply::Registered(reply)) => {
                reply.gateway_id = first as u32;
                reply.incarnation = second;
            }
            _ => {}
        }
        reply
    }
}

/// What a mark keeps of a reply, besides its status.
fn numbers_of(reply: &Reply) -> [u64; 2] {
    match reply {
        Reply::Revoked(reply) => [reply.revoked_at_ms, 0],
        Reply::Erased(reply) => [reply.devices.into(), reply.messages],
        Reply::Unregistered(reply) => [reply.messages, 0],
        Reply::Acked(reply) => [reply.ack_floor, reply.removed.into()],
        Reply::Purged(reply) => [reply.messages, reply.bytes],
        Reply::Registered(reply) => [reply.gateway_id.into(), reply.incarnation],
        Reply::TabRefused(refusal) => [0, *refusal as u64],
        _ => [0, 0],
    }
}

#[cfg(test)]
mod tests;
