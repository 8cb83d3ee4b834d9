//! Prints the events of `tracing`, each with its simulated time and its host.
//!
//! A macro of `tracing` first asks whether its event is enabled, then evaluates its arguments, and then
//! passes the event. The thread is in [`ThreadMode::Logging`] from the first step to the last.

use std::fmt::{self, Write as _};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::filter::Targets;

use crate::kernel::{ThreadMode, with_kernel};

pub(crate) fn print_logs(filter: Targets) {
    tracing::subscriber::set_global_default(LogPrinter(filter)).expect("logs are set up once");
}

/// Enables no span, because a span would change what the product allocates.
struct LogPrinter(Targets);

impl LogPrinter {
    fn prints(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && self.0.would_enable(metadata.target(), metadata.level())
    }
}

impl Subscriber for LogPrinter {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.prints(metadata) { Interest::sometimes() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_enabled = ThreadMode::current() == ThreadMode::Simulated && self.prints(metadata);
        if is_enabled {
            ThreadMode::Logging.enter();
        }
        is_enabled
    }

    fn event(&self, event: &Event<'_>) {
        print_event(event);
        ThreadMode::Simulated.enter();
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        unreachable!("no span is enabled")
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

fn print_event(event: &Event<'_>) {
    let (elapsed, host) = with_kernel(|kernel| (kernel.elapsed(), kernel.current_host()));
    let seconds = elapsed.as_secs_f64();
    let metadata = event.metadata();
    let mut line = format!("{seconds:10.6} {host} {} {}:", metadata.level(), metadata.target());
    event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
        let _ = match field.name() {
            "message" => write!(line, " {value:?}"),
            name => write!(line, " {name}={value:?}"),
        };
    });
    eprintln!("{line}");
}
