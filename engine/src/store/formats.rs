//! Raises the format of an embedded store at the first write that needs it. Until then, an earlier
//! release can open the store.

use crate::{
    Command, Enqueue, FORMAT_ACCESS, RaiseFormat, RequireFormat, Shard,
    format::{
        FORMAT_LASTING_REVOCATIONS, FORMAT_MESSAGES_FOR_ONE_DEVICE, FORMAT_TABS,
        FORMAT_UNLIMITED_REVOCATIONS,
    },
    limits::REVOCATIONS_MAX,
};

/// Release 0.7.0 can open a store of this format.
pub(super) const NEW_STORE_FORMAT: u32 = 9;

/// The command that has to precede these commands of the directory, in a store of format `active`.
pub(super) fn find_format_raise(active: u32, commands: &[Command]) -> Option<Command> {
    let needed = commands.iter().map(needed_format).max()?;
    if needed <= active {
        None
    } else if needed == FORMAT_ACCESS {
        // Releases that have this format do not know `RequireFormat`.
        Some(Command::RaiseFormat(RaiseFormat { to: needed }))
    } else {
        Some(Command::RequireFormat(RequireFormat::new(needed)))
    }
}

/// The command that has to precede these commands, if they could exceed [`REVOCATIONS_MAX`]. The caller
/// must commit them before any others.
pub(super) fn find_raise_for_revocations<'a>(
    shard: &Shard,
    commands: impl Iterator<Item = &'a Command>,
) -> Option<Command> {
    let added = commands.filter(|it| matches!(it, Command::Revoke(_) | Command::Erase(_))).count();
    let is_due = added > 0
        && shard.format() < FORMAT_UNLIMITED_REVOCATIONS
        && shard.revocation_count() + added > REVOCATIONS_MAX;
    is_due.then(|| Command::RequireFormat(RequireFormat::new(FORMAT_UNLIMITED_REVOCATIONS)))
}

fn needed_format(command: &Command) -> u32 {
    if matches!(command, Command::ClaimShared(_) | Command::CancelClaim(_)) {
        FORMAT_TABS
    } else if command.message().is_some_and(Enqueue::is_for_primary_alone) {
        FORMAT_MESSAGES_FOR_ONE_DEVICE
    } else if matches!(command, Command::Revoke(_)) {
        FORMAT_LASTING_REVOCATIONS
    } else {
        // In a lower format, one id could not be used for two recipients, as it can in a cluster.
        FORMAT_ACCESS
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::{
        ALL_DEVICES, Clock as _, DeviceId, MessageKind, Options, Revoke, Store, SystemClock,
    };

    fn message(to_device: u16) -> Command {
        Command::Enqueue(Enqueue {
            to_user: "bob".into(),
            to_device,
            message_id: [0; 16],
            from: DeviceId::new("alice", 1),
            ttl_ms: 0,
            kind: MessageKind::Content,
            body: "".into(),
        })
    }

    #[test]
    fn a_new_store_has_format_9_until_a_write_needs_format_10() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(&dir, Options::default()).unwrap();
        drop(open());
        let store = open();
        assert_eq!(store.shard.format(), 9);
        let issued_at = UNIX_EPOCH + Duration::from_millis(SystemClock::new().unix_ms());
        let gateway = store.directory().gateway("edge").unwrap();
        gateway.connect(("bob", 1), issued_at).unwrap().send(1, ("ann", 1), "").unwrap();
        assert_eq!(store.shard.format(), 9);
        gateway.connect_shared("bob", issued_at).unwrap();
        assert_eq!(store.shard.format(), 10);
    }

    #[test]
    fn only_a_revocation_or_a_message_for_device_1_needs_format_9() {
        let ordinary = [message(ALL_DEVICES), message(2)];
        let to_5 = Command::RaiseFormat(RaiseFormat { to: 5 });
        assert_eq!(find_format_raise(1, &ordinary), Some(to_5));
        assert_eq!(find_format_raise(5, &ordinary), None);
        let revocation = Command::Revoke(Revoke { device: DeviceId::new("bob", 2) });
        for command in [message(1), revocation] {
            let commands = [message(2), command];
            let to_9 = Command::RequireFormat(RequireFormat::new(9));
            assert_eq!(find_format_raise(5, &commands), Some(to_9));
            assert_eq!(find_format_raise(9, &commands), None);
        }
    }
}
