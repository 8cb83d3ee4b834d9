//! The parent's end of one pipe.

use std::{
    collections::HashMap,
    io::{BufRead as _, BufReader, PipeWriter, Write as _, pipe},
    num::NonZero,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use parking_lot::Mutex;
use serde_json::Value;
use switchboard_engine::Directory;
use switchboard_harness::TIMEOUT;
use switchboard_pipe::PipeServer;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// By the number of a connection or a request. The lock is held while one of them runs.
type LineHandlers = Mutex<HashMap<u64, Box<dyn FnMut(Value) + Send>>>;

/// A number for a connection or a request, higher than all before.
pub(super) fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(super) struct PipeLink {
    /// `None` once the input has ended.
    input: Mutex<Option<PipeWriter>>,
    handlers: Arc<LineHandlers>,
    pub(super) exited: CancellationToken,
}

impl PipeLink {
    pub(super) fn start(directory: Directory, name: Option<String>) -> Arc<Self> {
        let (child_input, input) = pipe().unwrap();
        let (output, child_output) = pipe().unwrap();
        let mut server = PipeServer::new(directory, name);
        // The suite reads whole backlogs before it acknowledges them.
        server.window = NonZero::<u16>::MAX;
        server.stall_timeout = TIMEOUT;
        let exited = CancellationToken::new();
        let exit = exited.clone().drop_guard();
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            server.serve(&runtime.unwrap(), child_input.into(), child_output.into()).unwrap();
            drop(exit);
        });

        let handlers = Arc::<LineHandlers>::default();
        let link = Self { input: Mutex::new(Some(input)), handlers: handlers.clone(), exited };
        let mut lines = BufReader::new(output).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), r#"{"type":"ready"}"#);
        thread::spawn(move || {
            for line in lines {
                let line: Value = line.parse().unwrap();
                let number = line.get("request").unwrap_or(&line["connection"]).as_u64().unwrap();
                handlers.lock().get_mut(&number).unwrap()(line);
            }
            handlers.lock().clear();
        });
        Arc::new(link)
    }

    pub(super) fn listen(&self, number: u64, handler: impl FnMut(Value) + Send + 'static) {
        self.handlers.lock().insert(number, Box::new(handler));
    }

    pub(super) fn write(&self, line: &Value) {
        if let Some(input) = &mut *self.input.lock() {
            input.write_all(format!("{line}\n").as_bytes()).unwrap();
        }
    }

    pub(super) async fn call(&self, mut line: Value) -> Value {
        let request = next_number();
        let (sender, answer) = oneshot::channel();
        let mut sender = Some(sender);
        self.listen(request, move |line| drop(sender.take().expect("one answer").send(line)));
        line["request"] = request.into();
        self.write(&line);
        tokio::time::timeout(TIMEOUT, answer).await.unwrap().unwrap()
    }

    pub(super) fn end_input(&self) {
        self.input.lock().take();
    }
}
