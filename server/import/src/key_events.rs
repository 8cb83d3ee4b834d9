//! Adds the `notify-keyspace-events` of Redis to that of the store. Without the setting, a
//! subscription to expired keys is accepted and stays silent.

use bytes::Bytes;
use switchboard_api::v1::{ValueRef, ValueWrite, WriteOutcome};
use switchboard_output::CommandError;
use switchboard_process::telemetry;
use switchboard_sdk::Client;
use switchboard_store::key_events::{SETTING, SETTINGS_NAMESPACE, normalize_letters};

use crate::limits::IMPORT_ATTEMPTS_MAX;
use crate::source::RedisSource;
use crate::target::store_error;

/// Returns the letters of Redis that the store accepts, if there are any. Warns of the others.
pub(crate) async fn read_letters(source: &mut RedisSource) -> Result<Option<String>, CommandError> {
    let Some(letters) = source.read_setting(SETTING).await? else {
        telemetry::print(&format!(
            "warning: Redis does not answer `CONFIG GET {SETTING}`. If the application subscribes \
             to events of keys, set it in the store with `CONFIG SET`"
        ));
        return Ok(None);
    };
    // Only these letters mean the same in the store. For example, `g` also stands for `rename_to`.
    if !letters.chars().all(|letter| "xKE".contains(letter)) {
        telemetry::print(&format!(
            "warning: {SETTING} is `{}` in Redis, but the store publishes only the events `del` \
             and `expired`",
            letters.escape_debug()
        ));
    }
    let accepted = normalize_letters(&letters);
    Ok(if accepted.is_empty() { None } else { Some(accepted) })
}

/// Says what [`add_letters`] would do.
pub(crate) fn announce_letters(letters: &str) {
    telemetry::print(&format!("an import adds `{letters}` to the store's {SETTING}"));
}

/// Adds `letters` to the setting of the store. Its present letters stay, because other applications
/// may need them.
pub(crate) async fn add_letters(client: &Client, letters: &str) -> Result<(), CommandError> {
    let name =
        ValueRef { key: SETTING.into(), namespace: SETTINGS_NAMESPACE.into(), user: Bytes::new() };
    for _ in 0..IMPORT_ATTEMPTS_MAX {
        let stored = Box::pin(client.get_value(name.clone())).await?.unwrap_or_default();
        let old = String::from_utf8_lossy(&stored.data);
        let new = normalize_letters(&format!("{old}{letters}"));
        if new == old {
            return Ok(());
        }
        let put = ValueWrite::put(name.clone(), new.clone());
        let write = ValueWrite { if_version: Some(stored.version), ..put };
        let result = Box::pin(client.write_values(vec![write])).await?.pop().unwrap_or_default();
        match result.outcome() {
            WriteOutcome::Applied => {
                telemetry::print(&format!(
                    "added `{letters}` to the store's {SETTING}, which is now `{new}`"
                ));
                return Ok(());
            }
            WriteOutcome::ConditionFailed | WriteOutcome::NotFound => {}
            _ => return Err(store_error(result.refusal().unwrap_or("the write was refused"))),
        }
    }
    Err(store_error(&format!("{SETTING} keeps changing")))
}
