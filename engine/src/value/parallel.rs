//! Divides the loading of values among the cores.

use std::{ops::Range, panic::resume_unwind, thread};

use crate::budget::is_job_yielding;
use crate::limits::LOAD_THREADS_MAX;

/// Less work is not worth a thread.
const RECORDS_PER_THREAD_MIN: usize = 16_384;

/// Divides `0..count` into neighbouring parts, and returns the result of `work` for each, in order.
/// Each number stands for about `records_each` records.
pub(crate) fn map_parts<T: Send>(
    count: usize,
    records_each: usize,
    work: impl Fn(Range<usize>) -> T + Sync,
) -> Vec<T> {
    let useful = count.saturating_mul(records_each) / RECORDS_PER_THREAD_MIN;
    if useful < 2 || is_job_yielding() {
        return vec![work(0..count)];
    }
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let parts = cores.min(useful).min(LOAD_THREADS_MAX);
    let work = &work;
    let part = |number: usize| count * number / parts..count * (number + 1) / parts;
    thread::scope(|scope| {
        let others: Vec<_> = (1..parts).map(part).map(|it| scope.spawn(move || work(it))).collect();
        let joined = others.into_iter().map(|it| it.join().unwrap_or_else(|it| resume_unwind(it)));
        [work(part(0))].into_iter().chain(joined).collect()
    })
}
