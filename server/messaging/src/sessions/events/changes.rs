//! Finds the changes of sessions in applied entries.

use switchboard_api::v1::{SessionInfo, WatchResponse, watch_response::Change};
use switchboard_engine::{
    CommandStatus,
    internal::{Command, Reply},
};
use switchboard_raft::AppliedEntry;
use switchboard_wire::encode_device;

use crate::convert;

/// Makes an event. Its version is assigned when it is added to a log.
pub(crate) fn session_event(change: Change, session: SessionInfo) -> WatchResponse {
    WatchResponse { version: 0, change: change.into(), session: Some(session) }
}

/// Builds the event that ends a gateway's incarnations up to and including `incarnation`. The event
/// names no device, because it applies to all sessions of these incarnations.
pub(crate) fn incarnation_end(gateway_id: u32, incarnation: u64) -> WatchResponse {
    let session = SessionInfo { gateway_id, incarnation, ..Default::default() };
    session_event(Change::Expired, session)
}

fn may_change_sessions(reply: &Reply) -> bool {
    use Reply::{Claimed, Ended, EndedTabs, Registered, Released, Unregistered};
    matches!(
        reply,
        Claimed(_) | Released(_) | Unregistered(_) | Ended(_) | Registered(_) | EndedTabs { .. }
    )
}

/// The session events that an applied entry caused.
pub(crate) fn events_of(entry: &AppliedEntry) -> Vec<WatchResponse> {
    let mut events = Vec::new();
    // Most entries have only messages or values, and need not be decoded.
    if !entry.replies().iter().any(may_change_sessions) {
        return events;
    }
    let released = |session| session_event(Change::Released, convert::session_info(session));
    for (command, reply) in entry.items() {
        let (reply, ended_tabs) = reply.split_ended_tabs();
        events.extend(ended_tabs.iter().cloned().map(released));
        match (command.unmarked(), reply) {
            (command, Reply::Claimed(claimed)) if claimed.epoch > 0 => {
                let Some(claim) = command.claim() else { continue };
                events.extend(claimed.replaced.clone().map(released));
                let session = SessionInfo {
                    device: Some(encode_device(claim.device.clone())),
                    gateway_id: claim.gateway_id,
                    incarnation: claim.incarnation,
                    connection_id: claim.connection_id,
                    epoch: claimed.epoch,
                    connected_at_ms: claimed.connected_at_ms,
                };
                events.push(session_event(Change::Claimed, session));
            }
            (_, Reply::Released(reply)) => events.extend(reply.session.clone().map(released)),
            (_, Reply::Unregistered(reply)) => events.extend(reply.session.clone().map(released)),
            (Command::EndIncarnation(end), Reply::Ended(CommandStatus::Ok)) => {
                events.push(incarnation_end(end.gateway_id, end.incarnation));
            }
            // Registering again ends the previous incarnation.
            (Command::RegisterGateway(_), Reply::Registered(registered))
                if registered.incarnation > 0 =>
            {
                let previous = registered.incarnation - 1;
                events.push(incarnation_end(registered.gateway_id, previous));
            }
            _ => {}
        }
    }
    events
}
