//! Threads that run as long as their process.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::Instant,
};

use crate::panics::{PanicLog, PanicStreak};

/// All servers of a process share its threads, so each of them reports these panics.
pub(crate) static THREAD_PANICS: PanicLog = PanicLog::new();

/// Calls `run` on a new thread, and again after each panic.
///
/// # Errors
/// If the system refuses the thread.
pub fn start_thread(name: &'static str, mut run: impl FnMut() + Send + 'static) -> io::Result<()> {
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(move || repeat_after_panics(name, &mut run)).map(drop)
}

fn repeat_after_panics(name: &'static str, run: &mut dyn FnMut()) {
    let mut streak = PanicStreak::default();
    loop {
        let started_at = Instant::now();
        if catch_unwind(AssertUnwindSafe(&mut *run)).is_ok() {
            return;
        }
        THREAD_PANICS.record(name);
        thread::sleep(streak.add(started_at.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::BackgroundTasks;

    #[test]
    fn a_thread_goes_on_after_a_panic_and_every_server_has_the_alarm() {
        let (sender, runs) = mpsc::channel();
        let mut count = 0;
        let run = move || {
            count += 1;
            sender.send(count).unwrap();
            assert!(count > 1, "on purpose");
        };
        start_thread("fragile-thread", run).unwrap();
        assert_eq!(Vec::from_iter(runs), [1, 2]);
        assert!(BackgroundTasks::default().explain_panics().unwrap().contains("`fragile-thread`"));
    }
}
