//! Remembers a slow command until its reply leaves the pipeline.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::queue::CommandQueue;
use crate::{server::RespServer, step::RespStep};

pub(crate) struct SlowWork {
    position: usize,
    pub(crate) duration: Duration,
    /// `None` for a task.
    pub(crate) step: Option<Arc<RespStep>>,
}

/// Has the slowest command whose reply has not left yet.
#[derive(Default)]
pub(super) struct SlowWorkSlot(Option<SlowWork>);

impl SlowWorkSlot {
    /// Call this before the entry at `position` gets its reply.
    pub(super) fn note(
        &mut self,
        server: &RespServer,
        queue: &mut CommandQueue,
        position: usize,
        began_at: Instant,
    ) {
        let duration = began_at.elapsed();
        let is_slowest = self.0.as_ref().is_none_or(|earlier| earlier.duration < duration);
        if is_slowest && server.store.load.is_slow(duration) {
            let step = queue.step_at(position).map(|queued| queued.step.clone());
            self.0 = Some(SlowWork { position, duration, step });
        }
    }

    pub(super) fn take_if_answered(&mut self, queue: &CommandQueue) -> Option<SlowWork> {
        self.0.take_if(|work| work.position < queue.first_position())
    }
}
