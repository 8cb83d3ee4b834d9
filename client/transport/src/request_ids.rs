//! Ids that make a request safe to repeat.

use parking_lot::Mutex;

/// Lends an id to each request in flight. A returned id is lent again with a higher sequence number. So
/// a server remembers as many ids as there were concurrent requests, and not one for each request.
#[derive(Debug, Default)]
pub struct RequestIdPool(Mutex<Vec<(u128, u64)>>);

/// Goes back to its pool when it is dropped.
#[derive(Debug)]
pub struct PooledRequestId<'a> {
    /// Random, so the items of a request can use the numbers that follow it.
    pub id: u128,
    /// Higher than at each earlier use of `id`.
    pub sequence: u64,
    pool: &'a RequestIdPool,
}

impl RequestIdPool {
    /// Returns an id that no other request has.
    pub fn take(&self) -> PooledRequestId<'_> {
        let (id, sequence) = self.0.lock().pop().unwrap_or_else(|| (rand::random(), 0));
        PooledRequestId { id, sequence, pool: self }
    }
}

impl Drop for PooledRequestId<'_> {
    fn drop(&mut self) {
        self.pool.0.lock().push((self.id, self.sequence + 1));
    }
}
