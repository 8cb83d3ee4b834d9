//! A device: the real runtime and protocol, with a database in memory.

use std::{num::NonZeroUsize, sync::mpsc, time::Duration};

use futures::FutureExt as _;
use switchboard_api::device::v1::ServerFrame;
use switchboard_core::{
    ConversationSettings, MessengerState,
    messenger::MessengerEvent,
    protocol::{DeviceProtocol, Disconnect, Login},
    runtime::{Call, Input, Runtime, RuntimeEvent},
    store::{Page, Store},
};
use switchboard_engine::DeviceId;

use crate::{
    rows::MemoryRows,
    server::{Connection, Server},
};

/// Names a device of a [`World`](crate::World).
pub type DeviceIndex = usize;

pub(crate) struct Device {
    pub(crate) user: &'static str,
    pub(crate) number: u16,
    pub(crate) rows: MemoryRows,
    pub(crate) clock_ahead_ms: i64,
    /// Events that the world has not looked at yet.
    pub(crate) events: Vec<MessengerEvent>,
    runtime: Runtime,
    protocol: DeviceProtocol,
    connection: Option<Connection>,
    login: Login,
    responses: (mpsc::Sender<Input>, mpsc::Receiver<Input>),
}

/// Rows in memory never wait and never fail.
fn complete<T, E: std::fmt::Debug>(work: impl Future<Output = Result<T, E>>) -> T {
    work.now_or_never().expect("nothing waits").expect("the rows are not damaged")
}

impl Device {
    /// Starts the application. A new device learns its number at its first login.
    pub(crate) fn open(
        user: &'static str,
        number: u16,
        rows: MemoryRows,
        now_ms: u64,
        key_divisor: NonZeroUsize,
    ) -> Self {
        let mut runtime =
            complete(Runtime::open(&Store::new(&rows, None), user.as_bytes(), 0, now_ms));
        runtime.divide_key_counts(key_divisor);
        let mut protocol = DeviceProtocol::new(true, 1_024);
        protocol.hold_receipts();
        let events = Vec::new();
        let login = Login::default();
        let responses = mpsc::channel();
        Self {
            user,
            number,
            rows,
            clock_ahead_ms: 0,
            events,
            runtime,
            protocol,
            connection: None,
            login,
            responses,
        }
    }

    pub(crate) fn id(&self) -> DeviceId {
        DeviceId::new(self.user, self.number)
    }

    pub(crate) fn state(&self) -> &MessengerState {
        self.runtime.state()
    }

    pub(crate) fn page(&self, user: &str) -> Page {
        complete(Store::new(&self.rows, None).page(user.as_bytes(), None, usize::MAX))
    }

    pub(crate) fn settings(&self, user: &str) -> ConversationSettings {
        complete(Store::new(&self.rows, None).settings(user.as_bytes()))
    }

    pub(crate) fn is_online(&self) -> bool {
        self.connection.is_some()
    }

    pub(crate) fn connect(&mut self, server: &mut Server) {
        self.disconnect(server);
        self.connection = server.log_in(self.id());
        if let Some(connection) = &self.connection {
            self.login = connection.login;
            self.protocol.start_connection(connection.epoch, 0, server.now_ms);
        }
    }

    pub(crate) fn disconnect(&mut self, server: &mut Server) {
        if self.is_online() {
            self.drop_connection(server);
            self.transact(None, server.now_ms);
        }
    }

    /// The runtime learns of it in its next transaction.
    pub(crate) fn drop_connection(&mut self, server: &mut Server) {
        if let Some(connection) = self.connection.take() {
            server.log_out(connection);
            self.protocol.end_connection(&Disconnect::temporary("went offline"));
        }
    }

    /// Runs a transaction if there is a reason. Returns whether there was a call or an input.
    pub(crate) fn transact(&mut self, call: Option<Call>, server_time_ms: u64) -> bool {
        let now_ms = server_time_ms.saturating_add_signed(self.clock_ahead_ms);
        let events = std::iter::from_fn(|| self.protocol.take_event());
        let mut inputs: Vec<Input> = events.map(|event| Input::Event(event, self.login)).collect();
        inputs.extend(self.responses.1.try_iter());
        let has_work = call.is_some() || !inputs.is_empty();
        if !has_work && !self.runtime.wake_after(now_ms).is_zero() {
            return false;
        }
        self.run_transaction(inputs, call, now_ms);
        has_work
    }

    /// Lets time pass. Like the timer of a platform, it runs a transaction if the pause that the
    /// runtime has asked for is over, whatever the device's clock shows then.
    pub(crate) fn run_timer(&mut self, server: &mut Server, ms: u64) {
        let before_ms = server.now_ms.saturating_add_signed(self.clock_ahead_ms);
        server.now_ms += ms;
        if self.runtime.wake_after(before_ms) <= Duration::from_millis(ms) {
            self.run_transaction(Vec::new(), None, before_ms + ms);
        }
    }

    fn run_transaction(&mut self, inputs: Vec<Input>, call: Option<Call>, now_ms: u64) {
        let store = Store::new(&self.rows, None);
        // A refused call changes nothing.
        complete(self.runtime.transact(&store, inputs, call.into_iter().collect(), false, now_ms));
        let responses = self.responses.0.clone();
        let on_input = move |input| drop(responses.send(input));
        for event in self.runtime.commit().execute(&mut self.protocol, &on_input) {
            if let RuntimeEvent::Messenger(event) = event {
                self.events.push(event);
            }
        }
    }

    /// Sends a few frames and receives a few. Returns whether there were any.
    pub(crate) fn exchange_frames(&mut self, server: &mut Server) -> bool {
        if self.connection.as_ref().is_some_and(|it| !server.is_current(it)) {
            self.disconnect(server);
        }
        let Some(connection) = &mut self.connection else { return false };
        let now = Duration::from_millis(server.now_ms);
        let sent: Vec<_> =
            std::iter::from_fn(|| self.protocol.next_frame(now)?.frame).take(4).collect();
        let has_sent = !sent.is_empty();
        let mut received: Vec<_> =
            sent.into_iter().filter_map(|it| server.answer(connection, it)).collect();
        received.extend(server.deliver(connection));
        let has_frames = has_sent || !received.is_empty();
        for frame in received {
            self.protocol.receive_frame(ServerFrame { frame: Some(frame) }, now).expect("no error");
        }
        has_frames
    }
}
