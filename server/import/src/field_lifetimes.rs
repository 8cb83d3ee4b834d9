//! Finds the hashes whose fields expire (`HEXPIRE`). The store has no such lifetimes, so the copy
//! of an expired login would stay valid.

use switchboard_process::redis_protocol::RedisReply;
use switchboard_process::telemetry;

use crate::redis_client::RedisConnection;

/// The replies of `HTTL` for a field without a lifetime, and for a missing field.
const NO_LIFETIME: &[u8] = b"-1";
const NO_FIELD: &[u8] = b"-2";

const REMEDY: &str = "--drop-field-lifetimes copies the hash with fields that do not expire";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldLifetimeCheck {
    /// The operator accepts the loss, or the server has refused `HTTL`.
    Off,
    /// `INFO` has shown no expiring fields. They may be hidden, or be created during the import.
    IfSupported,
    /// `INFO` has shown expiring fields, so no hash is copied unchecked.
    Required,
}

impl FieldLifetimeCheck {
    /// `pairs` is the reply to `HGETALL`.
    pub(crate) fn request(connection: &mut RedisConnection, key: &[u8], pairs: &[Vec<u8>]) {
        let names = pairs.iter().step_by(2).map(Vec::as_slice);
        let count = names.len().to_string();
        let mut arguments = vec![key, b"FIELDS", count.as_bytes()];
        arguments.extend(names);
        connection.queue("HTTL", &arguments);
    }

    /// Takes the reply to [`Self::request`]. Returns the pairs to copy, or the reason to copy none.
    pub(crate) fn apply(
        &mut self,
        pairs: Vec<Vec<u8>>,
        reply: RedisReply,
    ) -> Result<Vec<Vec<u8>>, String> {
        match reply {
            // The key is gone.
            RedisReply::Strings(ttls) if ttls.is_empty() => Ok(Vec::new()),
            RedisReply::Strings(ttls) if ttls.len() * 2 == pairs.len() => {
                keep_permanent_fields(pairs, &ttls)
            }
            RedisReply::Error(text) if *self != Self::Required && is_refusal(&text) => {
                // A server that lacks the command also lacks the lifetimes.
                if *self == Self::IfSupported && !text.contains("unknown command") {
                    telemetry::print(
                        "warning: Redis refuses `HTTL`, so hashes are not checked for fields \
                         that expire: allow the command",
                    );
                }
                *self = Self::Off;
                Ok(pairs)
            }
            RedisReply::Error(text) => {
                Err(format!("its fields may expire, and HTTL failed ({text}): {REMEDY}"))
            }
            _ => Err(format!("its fields may expire, and HTTL has an unexpected reply: {REMEDY}")),
        }
    }
}

/// False for errors that pass or concern one key, such as `BUSY` and `WRONGTYPE`.
fn is_refusal(error: &str) -> bool {
    matches!(error.split(' ').next(), Some("ERR" | "NOPERM"))
}

/// Leaves out the fields that have expired or were deleted since `HGETALL`.
fn keep_permanent_fields(pairs: Vec<Vec<u8>>, ttls: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, String> {
    let expiring = ttls.iter().filter(|ttl| !matches!(&ttl[..], NO_LIFETIME | NO_FIELD)).count();
    if expiring > 0 {
        return Err(format!("it has fields that expire ({expiring}): {REMEDY}"));
    }
    let strings = pairs.into_iter().zip(ttls.iter().flat_map(|ttl| [ttl, ttl]));
    Ok(strings.filter(|(_, ttl)| *ttl == NO_LIFETIME).map(|(string, _)| string).collect())
}
