//! Converts the engine's values and sessions to messages of the protocol, and back. The node and
//! the SDK use this at their borders. Each `encode_*` returns a message, and each `decode_*` returns
//! a type of the engine.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and most names say all")]

mod expiries;
mod sessions;
mod values;
mod writes;

use switchboard_api::limits as contract;
use switchboard_engine::internal::limits as engine_limits;

pub use self::{
    expiries::{
        decode_expired, decode_lifetime, decode_receipts, decode_take, encode_ack, encode_expired,
        encode_rule, encode_take, not_keeping_expired,
    },
    sessions::{
        decode_device, decode_message, decode_message_kind, decode_session, encode_device,
        encode_policy,
    },
    values::{
        decode_change, decode_key, decode_kind, decode_value, encode_change, encode_key,
        encode_kind,
    },
    writes::{decode_batch, decode_reply, decode_write, encode_batch, encode_reply, encode_writes},
};

const _: () = {
    assert!(contract::VALUE_BYTES_MAX == engine_limits::VALUE_BYTES_MAX);
    assert!(contract::FIELDS_BYTES_MAX == engine_limits::FIELDS_BYTES_MAX);
    assert!(contract::VALUE_KEY_BYTES_MAX == engine_limits::VALUE_KEY_BYTES_MAX);
    assert!(contract::NAMESPACE_BYTES_MAX == engine_limits::NAMESPACE_BYTES_MAX);
    assert!(contract::WATCH_USERS_MAX == engine_limits::WATCHED_USERS_MAX);
    assert!(contract::ACCESS_USERS_OF_BACK_END_MAX == engine_limits::SENDER_RULES_MAX);
};
