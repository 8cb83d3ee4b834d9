//! Sessions: which gateway each device is connected to, and whether its login is still valid.
//!
//! ```text
//!  claims           a gateway claims and releases the session of a device
//!  locate           where the devices of users are connected
//!  revocations      ends the sessions of revoked logins and erased users
//!  events           changes of sessions, for clients that watch them
//!  gateway_events   new messages and ended sessions, for gateways that ask for them
//!  report_feed      passes reports from the log to chat processes. It has two kinds:
//!    connection_events  the start and the end of each session, for the back end
//!    wake_ups           devices whose session has ended with a message unread
//!  sweep            releases the sessions of ended gateways
//!  notices          what the store sends to gateways unasked
//! ```

pub(crate) mod claims;
pub(crate) mod connection_events;
pub(crate) mod events;
pub(crate) mod gateway_events;
pub(crate) mod locate;
pub(crate) mod notices;
mod recent_claims;
pub(crate) mod report_feed;
pub(crate) mod revocations;
pub(crate) mod sweep;
pub(crate) mod wake_ups;
