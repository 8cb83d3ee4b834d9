//! The state of one device, and its transactions.

use std::{
    cell::RefCell,
    collections::VecDeque,
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use js_sys::Array;
use switchboard_core::{
    FileError,
    connection::{Connector, ConnectorOptions, LoginToken},
    limits::{BACKOFF_MAX, BACKOFF_MIN, CONNECT_TIMEOUT, INPUTS_PER_TRANSACTION_MAX},
    protocol::DeviceProtocol,
    runtime::{Call, CallOutput, Input, Runtime},
    store::{Cipher, Store},
    text_ids::parse_user,
};
use wasm_bindgen::prelude::{JsError, JsValue, wasm_bindgen};

use crate::{
    convert::{runtime_event_to_js, unix_ms},
    rows::{ScriptRows, new_cipher},
    task::Task,
};

/// Ids of received messages that are remembered to drop repeats. The database recognises older
/// ones.
const SEEN_IDS_MAX: usize = 4_096;

/// After this many refused tokens in a row, the connection stops.
const REFUSED_TOKENS_MAX: u32 = 4;

/// Inputs for the next transactions. It has a lock only because callbacks must be `Send`.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<Mutex<VecDeque<Input>>>);

impl Inbox {
    pub(crate) fn lock(&self) -> MutexGuard<'_, VecDeque<Input>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The answered requests about files, each with the number that its caller has chosen.
pub(crate) type Transfers = Arc<Mutex<Vec<(u32, Result<Vec<u8>, FileError>)>>>;

/// A running device.
///
/// Each transaction has these steps: calls of the application, the task of `transact`, and then
/// `commit` or `rollBack`. While that task runs, only the connection and queries may be used.
#[wasm_bindgen]
pub struct DeviceCore {
    pub(crate) runtime: Rc<RefCell<Runtime>>,
    pub(crate) cipher: Rc<Option<Cipher>>,
    pub(crate) protocol: DeviceProtocol,
    pub(crate) connector: Connector,
    pub(crate) inbox: Inbox,
    pub(crate) transfers: Transfers,
    pub(crate) calls: Vec<Call>,
    /// Converts the output of each call.
    pub(crate) to_results: Vec<Box<dyn Fn(CallOutput) -> JsValue>>,
}

#[wasm_bindgen]
impl DeviceCore {
    /// Loads or creates a device. The result is a `DeviceCore`. `key` encrypts the database.
    pub fn open(
        user: &str,
        device: u16,
        key: Option<Vec<u8>>,
        gateways: Vec<String>,
        has_tokens: bool,
    ) -> Task {
        let user = parse_user(user);
        Task::new(async move {
            let cipher = new_cipher(key)?;
            let store = Store::new(ScriptRows, cipher.as_ref());
            let runtime = Runtime::open(&store, &user, device, unix_ms()).await?;
            let mut protocol = DeviceProtocol::new(true, SEEN_IDS_MAX);
            protocol.hold_receipts();
            protocol.set_stored_device(runtime.state().device());
            Ok(JsValue::from(Self {
                runtime: Rc::new(RefCell::new(runtime)),
                cipher: Rc::new(cipher),
                protocol,
                connector: new_connector(user, device, gateways, has_tokens),
                inbox: Inbox::default(),
                transfers: Transfers::default(),
                calls: Vec::new(),
                to_results: Vec::new(),
            }))
        })
    }

    /// The milliseconds until the next transaction is due without a call.
    #[wasm_bindgen(js_name = dueAfter)]
    pub fn due_after(&self) -> u32 {
        let runtime = self.runtime.borrow();
        let has_inputs = !runtime.is_retrying() && !self.inbox.lock().is_empty();
        if has_inputs { 0 } else { runtime.wake_after(unix_ms()).as_millis() as u32 }
    }

    fn take_inputs(&self) -> Vec<Input> {
        let mut inbox = self.inbox.lock();
        let room = if self.runtime.borrow().is_retrying() { 0 } else { INPUTS_PER_TRANSACTION_MAX };
        std::iter::from_fn(|| inbox.pop_front()).take(room).collect()
    }

    /// Handles inputs and calls. The result has an entry for each call: its result, or an `Error`
    /// if it was refused.
    pub fn transact(&mut self) -> Task {
        let inputs = self.take_inputs();
        let calls = std::mem::take(&mut self.calls);
        let to_results = std::mem::take(&mut self.to_results);
        let runtime = self.runtime.clone();
        let cipher = self.cipher.clone();
        Task::new(async move {
            let store = Store::new(ScriptRows, cipher.as_ref().as_ref());
            let mut runtime = runtime.borrow_mut();
            let results = runtime.transact(&store, inputs, calls, false, unix_ms()).await?;
            let results = results.into_iter().zip(&to_results);
            let results =
                results.map(|(it, to_js)| it.map_or_else(|it| JsError::from(it).into(), to_js));
            Ok(results.collect::<Array>().into())
        })
    }

    /// Carries out the actions of a durable transaction, and returns its events.
    #[wasm_bindgen(unchecked_return_type = "unknown[]")]
    pub fn commit(&mut self) -> Array {
        let inbox = self.inbox.clone();
        let on_input = move |input| inbox.lock().push_back(input);
        let events = self.runtime.borrow_mut().commit().execute(&mut self.protocol, &on_input);
        events.into_iter().map(runtime_event_to_js).collect()
    }

    /// Abandons a transaction that has failed, or could not begin.
    #[wasm_bindgen(js_name = rollBack)]
    pub fn roll_back(&mut self) {
        let unhandled = self.take_inputs();
        self.runtime.borrow_mut().roll_back(unhandled);
    }
}

fn new_connector(user: Vec<u8>, device: u16, gateways: Vec<String>, has_tokens: bool) -> Connector {
    Connector::new(ConnectorOptions {
        gateways,
        // If the policy of a page forbids the address, the device returns to its gateways.
        follows_redirect: |url| url.starts_with("wss://") || url.starts_with("ws://"),
        user: user.into(),
        device,
        window: 0,
        token: match has_tokens {
            true => LoginToken::Requested { refusals_max: Some(REFUSED_TOKENS_MAX) },
            false => LoginToken::Fixed(String::new()),
        },
        backoff: (BACKOFF_MIN, BACKOFF_MAX),
        connect_timeout: CONNECT_TIMEOUT,
        random: js_sys::Math::random,
    })
}
