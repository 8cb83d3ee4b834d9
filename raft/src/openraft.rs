//! The adapter between openraft and the engine.
//!
//! openraft implements the Raft protocol. This module gives it a log ([`log_store`]), a state
//! machine ([`state_machine`]) and a network ([`network`]). The rest of the crate sees openraft
//! through the types of this module, and other crates see engine types only.

use std::ops::Deref;
use std::sync::Arc;

use openraft::Raft;

use self::state_machine::StateMachine;
use self::types::TypeConfig;

pub(crate) mod append_coalescing;
pub(crate) mod apply_notifier;
pub(crate) mod codec;
pub(crate) mod config;
pub(crate) mod convert;
pub(crate) mod entry_sink;
pub(crate) mod log_store;
pub(crate) mod network;
mod responder;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
#[cfg(test)]
mod storage_suite;
pub(crate) mod transport;
pub(crate) mod types;
pub(crate) mod wire;

/// The openraft handle of one group. Clones are handles of the same group.
///
/// To find out whether a future is `Send`, the compiler checks every type inside it, and openraft's
/// futures contain hundreds of types. With a trait object and boxed futures, the compiler checks
/// these types once. With the concrete types, it would check them again for each async function
/// that uses a group, in every crate. This would take most of the time of a build.
#[derive(Clone)]
pub(crate) struct GroupRaft(Arc<dyn AsRef<OpenRaft> + Send + Sync>);

type OpenRaft = Raft<TypeConfig, StateMachine>;

impl GroupRaft {
    pub(crate) fn new(raft: OpenRaft) -> Self {
        Self(Arc::new(Box::new(raft)))
    }
}

impl Deref for GroupRaft {
    type Target = OpenRaft;

    fn deref(&self) -> &OpenRaft {
        (*self.0).as_ref()
    }
}
