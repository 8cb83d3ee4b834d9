//! Gateway and chat processes, and their incarnations.
//!
//! A process has at most one live incarnation, the latest. When this incarnation ends, `live`
//! becomes false in the process's [`GatewayInfo`]. Look-ups then hide all its sessions, so no
//! session has to be changed.

use super::MetaState;
use crate::{
    command::{EndIncarnation, GatewayKind, RegisterGateway},
    format::FORMAT_REMOVED_GATEWAYS,
    limits::{EMBEDDED_GATEWAY_ID, GATEWAYS_MAX},
    reply::{CommandStatus, RegisterReply},
};

/// A gateway or chat process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayInfo {
    /// The id of the process. All incarnations with the same kind and name have the same id.
    pub gateway_id: u32,
    /// The latest incarnation: the position of its `RegisterGateway` command. So incarnations keep
    /// rising even after a restore.
    pub incarnation: u64,
    /// Unique among the processes of the same kind.
    pub name: String,
    /// Address of the process's own gRPC service, `host:port`.
    pub address: String,
    /// Gateway or chat.
    pub kind: GatewayKind,
    /// False once the latest incarnation has ended.
    pub live: bool,
    /// Log time of the latest registration, Unix milliseconds.
    pub registered_at_ms: u64,
}

impl MetaState {
    /// Whether an incarnation is known to have ended. An incarnation that is newer than the latest
    /// known one has not ended.
    pub fn has_ended(&self, gateway_id: u32, incarnation: u64) -> bool {
        // The program that held these connections ended before its store grew into a cluster.
        if gateway_id == EMBEDDED_GATEWAY_ID {
            return true;
        }
        if let Some(cell) = self.other_cell_of(gateway_id) {
            return self.other_gateways.get(&cell).is_some_and(|it| incarnation <= it.version)
                && self.gateway_address(gateway_id, incarnation).is_none();
        }
        match self.gateways.get(&gateway_id) {
            Some(known) => {
                incarnation < known.incarnation || (incarnation == known.incarnation && !known.live)
            }
            // Ids are never reused. So an id that was assigned and is now unknown belonged to a
            // process that has ended and been removed.
            None => (1..=self.gateway_id_last).contains(&gateway_id),
        }
    }

    /// Whether this is the live incarnation of a known process.
    pub fn is_live(&self, gateway_id: u32, incarnation: u64) -> bool {
        let known = self.gateways.get(&gateway_id);
        known.is_some_and(|known| known.live && known.incarnation == incarnation)
    }

    pub(super) fn register_gateway(
        &mut self,
        command: &RegisterGateway,
        position: u64,
        now_ms: u64,
    ) -> RegisterReply {
        let refused =
            RegisterReply { status: CommandStatus::Invalid, gateway_id: 0, incarnation: 0 };
        if command.name.is_empty() || command.address.is_empty() {
            return refused;
        }
        let Some(gateway_id) = self.find_or_assign_id(command) else { return refused };
        let RegisterGateway { name, address, kind } = command.clone();
        let info = GatewayInfo {
            gateway_id,
            incarnation: position,
            name,
            address,
            kind,
            live: true,
            registered_at_ms: now_ms,
        };
        self.gateways.insert(gateway_id, info);
        RegisterReply { status: CommandStatus::Ok, gateway_id, incarnation: position }
    }

    /// Returns the id of the process with this kind and name, or a new id. With `GATEWAYS_MAX`
    /// processes registered, a new process evicts the ended process that registered longest ago. In
    /// format 1 only chat processes are evicted, because a build that knows only format 1 would
    /// show the sessions of a removed gateway as live.
    fn find_or_assign_id(&mut self, command: &RegisterGateway) -> Option<u32> {
        let is_same = |g: &&GatewayInfo| g.kind == command.kind && g.name == command.name;
        if let Some(known) = self.gateways.values().find(is_same) {
            return Some(known.gateway_id);
        }
        if self.gateways.len() >= GATEWAYS_MAX {
            let is_removable = |g: &&GatewayInfo| {
                !g.live && (g.kind == GatewayKind::Chat || self.format >= FORMAT_REMOVED_GATEWAYS)
            };
            let ended = self.gateways.values().filter(is_removable);
            let oldest = ended.min_by_key(|g| g.incarnation)?.gateway_id;
            self.gateways.remove(&oldest);
        }
        self.gateway_id_last =
            self.gateway_id_last.checked_add(1).filter(|id| self.other_cell_of(*id).is_none())?;
        Some(self.gateway_id_last)
    }

    /// Marks an incarnation as ended. Ending it twice is not an error: the process may report its
    /// shutdown after its lease has expired.
    pub(super) fn end_incarnation(&mut self, command: &EndIncarnation) -> CommandStatus {
        let Some(known) = self.gateways.get_mut(&command.gateway_id) else {
            return CommandStatus::UnknownGateway;
        };
        if command.incarnation > known.incarnation {
            return CommandStatus::UnknownGateway;
        }
        if command.incarnation == known.incarnation {
            known.live = false;
        }
        CommandStatus::Ok
    }
}
