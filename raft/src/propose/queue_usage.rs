//! Computes how much room commands take in the proposal queue.

use switchboard_engine::{Claim, Command, Enqueue};

use crate::limits::COMMAND_OVERHEAD_BYTES;

/// The bounds of a proposal queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueBounds {
    pub(crate) commands_max: usize,
    pub(crate) bytes_max: usize,
}

/// Number and size of queued commands.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueueUsage {
    pub(crate) commands: usize,
    pub(crate) bytes: usize,
}

impl QueueUsage {
    pub(super) fn of(commands: &[Command]) -> Self {
        Self { commands: commands.len(), bytes: commands.iter().map(command_bytes).sum() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.commands += other.commands;
        self.bytes += other.bytes;
    }

    pub(super) fn add_command(&mut self, command: &Command) {
        self.add(Self { commands: 1, bytes: command_bytes(command) });
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.commands = self.commands.saturating_sub(other.commands);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }

    pub(super) fn exceeds(&self, bounds: QueueBounds) -> bool {
        self.commands > bounds.commands_max || self.bytes > bounds.bytes_max
    }
}

/// Estimates the memory that a queued command holds.
///
/// This is not its encoded length: the bound on queued bytes protects the memory of the process.
fn command_bytes(command: &Command) -> usize {
    let variable = match command {
        Command::Claim(claim) => claim_bytes(claim),
        Command::ClaimWithToken(claim) => claim_bytes(&claim.claim),
        Command::ForgetPushToken(forget) => forget.device.user.len() + forget.push_token.len(),
        Command::Release(release) => release.device.user.len(),
        Command::Unregister(unregister) => unregister.device.user.len(),
        Command::Revoke(revoke) => revoke.device.user.len(),
        Command::Erase(erase) => erase.user.len(),
        Command::PublishKeys(publish) => publish.device.user.len() + publish.keys.len(),
        Command::ClaimKey(claim) => claim.device.user.len() + claim.claimer.user.len(),
        Command::SetDeviceList(set) => set.user.len() + set.list.len(),
        Command::SetListedDevices(set) => set.user.len() + 2 * set.devices.len(),
        Command::Enqueue(enqueue) => enqueue_bytes(enqueue),
        Command::EnqueueForDevices(checked) => enqueue_bytes(&checked.enqueue),
        Command::EnqueueFromUser(checked) => enqueue_bytes(&checked.enqueue),
        Command::Access(..) => command.encoded_len(),
        Command::Ack(ack) => ack.device.user.len() + 8 * ack.seqs.len(),
        Command::Purge(purge) => purge.device.user.len() + purge.reason.len(),
        Command::SetNode(node) => node.address.len(),
        Command::RegisterGateway(gateway) => gateway.name.len() + gateway.address.len(),
        Command::SetNodeState(node) => node.zone.len(),
        Command::SetPlacement(placement) => 8 * placement.replicas.len(),
        Command::BeginMoves(begin) => size_of_val(&begin.moves[..]),
        Command::NoteMove(note) => note.stalled.len(),
        Command::AddApiKey(key) => key.name.len(),
        Command::Init(_)
        | Command::SetRules(_)
        | Command::Sweep(_)
        | Command::Tick
        | Command::InitCluster(_)
        | Command::RaiseFormat(_)
        | Command::EndMove(_)
        | Command::ReadmitNode(_)
        | Command::RemoveApiKey(_)
        | Command::EndIncarnation(_) => 0,
    };
    COMMAND_OVERHEAD_BYTES + variable
}

fn enqueue_bytes(enqueue: &Enqueue) -> usize {
    enqueue.to_user.len() + enqueue.from.user.len() + enqueue.body.len()
}

fn claim_bytes(claim: &Claim) -> usize {
    claim.device.user.len() + claim.push_token.len()
}
