//! A simple parent: one thread that either writes or reads.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Write as _, pipe},
    os::{fd::OwnedFd, unix::net::UnixStream},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

use serde_json::{Value, json};
use switchboard_engine::{AsyncStore, LogOptions, Options, Store, internal::fs::sim::SimFiles};
use switchboard_pipe::{PipeError, PipeServer};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

#[derive(Clone, Copy)]
pub(crate) enum ChannelKind {
    Pipe,
    /// What Node.js gives its children.
    Socket,
}

impl ChannelKind {
    /// Returns the end that reads, and the end that writes.
    fn open(self) -> (OwnedFd, OwnedFd) {
        match self {
            Self::Pipe => pipe().map(|(reader, writer)| (reader.into(), writer.into())),
            Self::Socket => {
                UnixStream::pair().map(|(reader, writer)| (reader.into(), writer.into()))
            }
        }
        .unwrap()
    }
}

pub(crate) struct TestParent {
    pub(crate) files: SimFiles,
    pub(crate) store: AsyncStore,
    pub(crate) input: Option<File>,
    pub(crate) output: Option<BufReader<File>>,
    /// The tokens `stop` and `parent_death` of the `PipeServer`.
    signals: [CancellationToken; 2],
    child: Option<JoinHandle<Result<(), PipeError>>>,
}

impl TestParent {
    pub(crate) fn start() -> Self {
        let mut parent = Self::start_with(ChannelKind::Pipe, Duration::from_secs(120));
        parent.expect(&json!({"type": "ready"}));
        parent
    }

    /// The child's ends do not block, which is the harder case.
    pub(crate) fn start_with(kind: ChannelKind, stall_timeout: Duration) -> Self {
        let files = SimFiles::new(1);
        let log =
            LogOptions { segment_bytes: 1024 * 1024, reserve_bytes: 0, ..LogOptions::default() };
        let options = Options { log, files: Arc::new(files.clone()), ..Options::default() };
        let store = AsyncStore::from(Store::open("/store", options).unwrap());
        let (child_input, input) = kind.open();
        let (output, child_output) = kind.open();
        rustix::io::ioctl_fionbio(&child_input, true).unwrap();
        rustix::io::ioctl_fionbio(&child_output, true).unwrap();
        let mut server = PipeServer::new(store.directory(), Some("edge".to_owned()));
        server.stall_timeout = stall_timeout;
        let signals = [server.stop.clone(), server.parent_death.clone()];
        let child = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result = server.serve(&runtime, child_input, child_output);
            runtime.shutdown_background();
            result
        });
        let output = Some(BufReader::new(output.into()));
        Self { files, store, input: Some(input.into()), output, signals, child: Some(child) }
    }

    /// Tells the server that its parent has died. Its input and output stay open, as if a worker that
    /// the parent has forked still held them.
    pub(crate) fn report_death(&self) {
        for signal in &self.signals {
            signal.cancel();
        }
    }

    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        self.input.as_mut().unwrap().write_all(bytes).unwrap();
    }

    pub(crate) fn write(&mut self, line: &Value) {
        self.write_bytes(format!("{line}\n").as_bytes());
    }

    /// Reads the next line, which must have these fields.
    #[track_caller]
    pub(crate) fn expect(&mut self, fields: &Value) -> Value {
        let mut text = String::new();
        self.output.as_mut().unwrap().read_line(&mut text).unwrap();
        assert!(text.is_ascii(), "{text}");
        let line: Value = text.parse().unwrap();
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(line[name], *value, "{line}");
        }
        line
    }

    pub(crate) fn connect(&mut self, connection: u64, user: &str) {
        self.write(&connect_line(connection, user));
        self.expect(&json!({"type": "connected", "connection": connection}));
    }

    pub(crate) fn wait_for_exit(&mut self) -> Result<(), PipeError> {
        self.child.take().unwrap().join().unwrap()
    }

    pub(crate) fn count_sessions(&self) -> u64 {
        futures::executor::block_on(self.store.run(|store| store.stats().sessions))
    }
}

pub(crate) fn connect_line(connection: u64, user: &str) -> Value {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() * 1000.0;
    json!({"type": "connect", "connection": connection, "user": user, "issued_at_ms": now_ms})
}

pub(crate) fn send_line(connection: u64, number: u128, to: &str, text: &str) -> Value {
    json!({"type": "send", "connection": connection, "id": id(number), "to": to, "text": text})
}

pub(crate) fn id(number: u128) -> String {
    Uuid::from_u128(number).to_string()
}
