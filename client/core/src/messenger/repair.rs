//! Finds and replaces lost messages.
//!
//! | part | contents |
//! |---|---|
//! | `CatchUp` | notices at a login that messages were lost, and exchanges the heads of chains |
//! | `MissingMessages` | requests the messages that this device lacks |
//! | `progress` | tells a restored device which messages are read |
//! | `ResendRequests` | sends messages again to devices that lack them |
//! | `strangers` | bounds what the unreadable messages of strangers cost |

mod catch_up;
mod missing;
mod progress;
mod resends;
mod strangers;

pub(crate) use self::{
    catch_up::{CatchUp, accept_heads, select_heads},
    missing::MissingMessages,
    progress::{accept_progress, add_progress},
    resends::ResendRequests,
};
