//! Writes the stores that `released.rs` opens. `scripts/released-data` compiles this file as an example
//! of a release, so it uses the names of that release. It sets `release` to its version.

use std::{path::Path, sync::Arc, time::Duration};

use switchboard_engine::{DeviceId, Durability, ManualClock, MessageKind, Options, Store};

cfg_select! {
    any(release = "0.5.0", release = "0.6.0", release = "0.7.0", release = "0.8.0") => {
        use switchboard_engine::Enqueue;
    }
    _ => {
        use switchboard_engine::internal::{Enqueue, StoreCommands as _};
    }
}

const START_MS: u64 = 1_700_000_000_000;

type AnyError = Box<dyn std::error::Error>;

fn write_contents(store: &Store, namespace: &'static str, message_id: u8) -> Result<(), AnyError> {
    let values = store.values().in_namespace(namespace);
    let second = Duration::from_secs(1);
    values.put("brief", "b", second)?;
    values.put("count", "5", None)?;
    values.put("large", [7; 9_000], None)?;
    values.put("touched", "t", second)?;
    values.touch("touched", None)?;
    values.put("deleted", "d", None)?;
    values.delete("deleted")?;
    values.of_user("ann").put("login", "l", None)?;
    store.enqueue(&[Enqueue {
        to_user: "bob".into(),
        to_device: 0,
        message_id: [message_id; 16],
        from: DeviceId::new("alice", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: namespace.into(),
    }])?;
    Ok(())
}

#[cfg(not(release = "0.5.0"))]
fn leave_connection_open(store: &Store) -> Result<(), AnyError> {
    let gateway = store.directory().gateway("edge")?;
    let issued_at = std::time::UNIX_EPOCH + Duration::from_millis(START_MS);
    // A tab raises the store to its newest format.
    let connection = cfg_select! {
        any(release = "0.6.0", release = "0.7.0") => gateway.connect(("carol", 1), issued_at)?,
        _ => gateway.connect_shared("carol", issued_at)?,
    };
    std::mem::forget((connection, gateway));
    Ok(())
}

fn main() -> Result<(), AnyError> {
    let root = std::env::args().nth(1).ok_or("name a directory")?;
    for (name, durability) in [("synced", Durability::Synced), ("mapped", Durability::Mapped)] {
        for end in ["closed", "killed"] {
            let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
            let options = Options { clock, ..Options::default() };
            let dir = Path::new(&root).join(format!("{name}-{end}"));
            let store = Store::open_with(dir, options, durability)?;
            write_contents(&store, "checkpoint", 1)?;
            store.checkpoint()?;
            write_contents(&store, "log", 2)?;
            #[cfg(not(release = "0.5.0"))]
            leave_connection_open(&store)?;
            if end == "closed" {
                store.close()?;
            } else {
                std::mem::forget(store);
            }
        }
    }
    Ok(())
}
