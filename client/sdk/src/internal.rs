//! What the other crates of Switchboard need of the SDK. Any release may change it.

pub use crate::{
    cluster_guard::AddressReport,
    session_calls::{PendingClaim, SessionCalls, SessionClaim},
};
