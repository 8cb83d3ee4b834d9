//! Runs the view on a terminal.
//!
//! A task polls the store while a thread draws and reads keys, so that neither delays the other.
//! The terminal is restored whenever this thread ends, even after a panic.

use std::io;
use std::time::{Duration, Instant};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use switchboard_output::{CommandError, ErrorContext};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio_util::sync::CancellationToken;

use super::view::{KeyAction, View};
use crate::command::cluster_poll::{NODES_TIMEOUT, PollResult, poll_repeatedly};
use crate::command::store_client::{StoreArgs, wait_for_ctrl_c};

/// How long to wait for a key before the view is drawn again.
const KEY_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the drawing thread may take to end: several times [`KEY_TIMEOUT`].
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of poll results that wait to be drawn. With more than one, a slow terminal would
/// show old figures.
const QUEUED_RESULTS_MAX: usize = 1;

/// Shows the view until the user quits.
pub(super) async fn run(store: &StoreArgs, interval: Duration) -> Result<(), CommandError> {
    // The view also works while the store is unreachable, so the command does not wait for a
    // connection.
    let client = store.client(NODES_TIMEOUT)?;
    let (sender, results) = mpsc::channel(QUEUED_RESULTS_MAX);
    let stop = CancellationToken::new();
    let polling = tokio::spawn(poll_repeatedly(client, interval, sender));
    let signals = tokio::spawn(stop_on_signals(stop.clone()));
    let view = View::new(store.addresses());
    let stop_drawing = stop.clone();
    let drawing = tokio::task::spawn_blocking(move || use_terminal(view, results, &stop_drawing));
    let result = tokio::select! {
        drawn = drawing => match drawn {
            Ok(result) => result
                .context("cannot use the terminal"),
            Err(_) => Err(CommandError::new("the view crashed; please report this bug")),
        },
        () = abandon_thread(&stop) => Ok(()),
    };
    polling.abort();
    signals.abort();
    result
}

/// Resolves if the drawing thread has not ended in time. The thread never ends if the terminal was
/// closed: crossterm then loops forever on EOF.
async fn abandon_thread(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(END_TIMEOUT).await;
    // Fails if the terminal is gone. Then nothing can show the error.
    let _ = ratatui::try_restore();
}

/// Cancels `stop` on a signal. Without a handler, a signal would end the process and leave the
/// terminal in raw mode. In raw mode, Ctrl-C arrives as a key press, not as a signal.
async fn stop_on_signals(stop: CancellationToken) {
    let received = |kind: SignalKind| async move {
        match signal(kind) {
            Ok(mut signal) => _ = signal.recv().await,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = wait_for_ctrl_c() => {}
        () = received(SignalKind::terminate()) => {}
        () = received(SignalKind::hangup()) => {}
    }
    stop.cancel();
}

fn use_terminal(
    mut view: View,
    mut results: mpsc::Receiver<PollResult>,
    stop: &CancellationToken,
) -> io::Result<()> {
    // `try_init` also makes sure that the terminal is restored before the message of a panic is
    // printed.
    let result = ratatui::try_init().and_then(|mut terminal| {
        let result = draw_until_quit(&mut terminal, &mut view, &mut results, stop);
        let cursor_shown = terminal.show_cursor();
        // If the terminal was closed, dropping `terminal` would try to print an error, and panic.
        std::mem::forget(terminal);
        result.and(cursor_shown)
    });
    let restored = ratatui::try_restore();
    result.and(restored)
}

fn draw_until_quit(
    terminal: &mut DefaultTerminal,
    view: &mut View,
    results: &mut mpsc::Receiver<PollResult>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let started = Instant::now();
    while !stop.is_cancelled() {
        match results.try_recv() {
            Ok(result) => view.update(result, started.elapsed()),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                return Err(io::Error::other("the task that polls the store has stopped"));
            }
        }
        // Drawing adapts to the current size of the terminal.
        terminal.draw(|frame| view.draw(frame, started.elapsed()))?;
        if event::poll(KEY_TIMEOUT)?
            && let Event::Key(key) = event::read()?
            && view.handle_key(key) == KeyAction::Quit
        {
            return Ok(());
        }
    }
    Ok(())
}
