//! The handle for the application.
//!
//! The compiler builds the body of a generic or `async` function again in each crate that calls it.
//! So the public functions are thin, and pass larger work to a function that returns a boxed
//! future.

mod account;
mod content;
mod file_queue;
mod files;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_api::validate;
use switchboard_core::{
    MessengerState,
    messenger::{LocalMessage, MessageBody, MessageKey},
    runtime::{Call, CallOutput},
    store::Store,
};
use switchboard_device::{Device, DeviceOptions, Event, new_message_id};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{JoinHandle, spawn_blocking},
};

use self::file_queue::{FileQueue, FileSender};
pub use self::files::FileOptions;
use crate::{
    database::{
        ConversationSummary, Database, DatabaseError, DatabaseKey, HistoryPage, SqliteRows,
        Timeline, complete,
    },
    error::MessengerError,
    update::Update,
    worker::{QueuedCall, Worker, WorkerState},
};

/// Calls of the application that wait for the worker.
const CALLS_QUEUED_MAX: usize = 256;

/// Events that wait for the application. At the limit, no message is received.
const EVENTS_MAX: usize = 1_024;

/// A device that encrypts its messages and keeps them in a database. Clones are handles to the same
/// device.
///
/// ```no_run
/// use switchboard_messenger::{DatabaseKey, DeviceOptions, Messenger, MessengerEvent, Update};
///
/// # async fn example(key: DatabaseKey) -> Result<(), Box<dyn std::error::Error>> {
/// let options = DeviceOptions::new("alice", 1, vec!["127.0.0.1:7410".parse()?]);
/// let (alice, mut updates) = Messenger::start(options, "alice.db", &key).await?;
/// alice.send("bob", "hello").await?;
/// while let Some(update) = updates.recv().await {
///     if let Update::Messenger(MessengerEvent::Message(message)) = update {
///         println!("{:?}", message.body);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Messenger {
    user: Arc<[u8]>,
    calls: mpsc::Sender<QueuedCall>,
    /// Sending on this channel stops the worker. The channel closes when the worker has ended.
    stop: watch::Sender<()>,
    device: Device,
    /// A second database connection, which can read while the worker writes. It also keeps the
    /// queued files. Locked during a query. `None` after [`Self::wipe`].
    reader: Arc<Mutex<Option<Database>>>,
    file_queue: Arc<FileQueue>,
}

impl Messenger {
    /// Opens the database of a device, creates it if there is none, and connects. Returns when
    /// messages can be read and written, also without a connection. `options.manual_ack` is not
    /// used. If `options.device` is 0, the gateway gives a new device its number, and the database
    /// keeps it.
    ///
    /// The application must receive the updates: while many of them wait, no message is received.
    ///
    /// # Errors
    /// See [`MessengerError`].
    pub async fn start(
        options: DeviceOptions,
        database: impl AsRef<Path>,
        key: &DatabaseKey,
    ) -> Result<(Self, mpsc::Receiver<Update>), MessengerError> {
        Self::start_device(options, database.as_ref(), key, Device::start).await
    }

    /// Like [`Self::start`], but asks `token` for login tokens. See [`Device::start_with_tokens`].
    ///
    /// # Errors
    /// See [`MessengerError`].
    pub async fn start_with_tokens<F, T, E>(
        options: DeviceOptions,
        database: impl AsRef<Path>,
        key: &DatabaseKey,
        token: F,
    ) -> Result<(Self, mpsc::Receiver<Update>), MessengerError>
    where
        F: Fn() -> T + Send + Sync + 'static,
        T: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        let start = |options| Device::start_with_tokens(options, token);
        Self::start_device(options, database.as_ref(), key, start).await
    }

    async fn start_device(
        options: DeviceOptions,
        database: &Path,
        key: &DatabaseKey,
        start: impl FnOnce(DeviceOptions) -> (Device, mpsc::Receiver<Event>),
    ) -> Result<(Self, mpsc::Receiver<Update>), MessengerError> {
        let user = options.user.to_vec();
        let device = options.device;
        let connects = options.start_online;
        // A login replaces the previous session of the device, so connect only after the database
        // is open.
        let connection = start(DeviceOptions { manual_ack: true, start_online: false, ..options });
        let (messenger, updates) = Self::open(user, device, database, key, connection).await?;
        if connects {
            messenger.device.go_online();
        }
        Ok((messenger, updates))
    }

    /// Like [`Self::start`], for a [`Device`] that the application has started with
    /// [`manual_ack`](DeviceOptions::manual_ack). `connection` is that device and its events.
    ///
    /// # Errors
    /// See [`MessengerError`].
    pub async fn open(
        user: impl Into<Vec<u8>>,
        device: u16,
        database: &Path,
        key: &DatabaseKey,
        connection: (Device, mpsc::Receiver<Event>),
    ) -> Result<(Self, mpsc::Receiver<Update>), MessengerError> {
        Self::open_boxed(user.into().into(), device, database.to_owned(), key.clone(), connection)
            .await
    }

    fn open_boxed(
        user: Arc<[u8]>,
        device: u16,
        path: PathBuf,
        key: DatabaseKey,
        connection: (Device, mpsc::Receiver<Event>),
    ) -> BoxFuture<'static, Result<(Self, mpsc::Receiver<Update>), MessengerError>> {
        Box::pin(Self::start_worker(user, device, path, key, connection))
    }

    async fn start_worker(
        user: Arc<[u8]>,
        device: u16,
        path: PathBuf,
        key: DatabaseKey,
        (connection, events): (Device, mpsc::Receiver<Event>),
    ) -> Result<(Self, mpsc::Receiver<Update>), MessengerError> {
        if !connection.has_manual_ack() {
            return Err(MessengerError::NoManualAck);
        }
        connection.hold_receipts();
        connection.receive_signals();
        validate::user(&user).map_err(MessengerError::InvalidUser)?;
        let owner = user.clone();
        let opened = spawn_blocking(move || {
            let state = WorkerState::open(&path, &key, &owner, device)?;
            Ok::<_, MessengerError>((state, Database::open(&path, &key)?))
        });
        let (state, reader) = opened.await.map_err(|_| MessengerError::Closed)??;
        connection.with_protocol(|it| it.set_stored_device(state.device()));
        let (calls, queued_calls) = mpsc::channel(CALLS_QUEUED_MAX);
        let (update_sender, updates) = mpsc::channel(EVENTS_MAX);
        let (stop, stop_request) = watch::channel(());
        let reader = Arc::new(Mutex::new(Some(reader)));
        let file_queue = Arc::<FileQueue>::default();
        let is_online = file_queue.is_online.clone();
        let messenger = Self { user, calls, stop, device: connection.clone(), reader, file_queue };
        tokio::spawn(FileSender::new(&messenger, update_sender.clone()).run());
        let worker =
            Worker::new(connection, events, queued_calls, update_sender, is_online, stop_request);
        tokio::spawn(worker.run(state));
        Ok((messenger, updates))
    }

    /// The user of this device.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        &self.user
    }

    /// The number of this device; 0 until the gateway has given it one.
    pub async fn device(&self) -> Result<u16, MessengerError> {
        self.read_state(MessengerState::device).await
    }

    async fn call(&self, call: Call) -> Result<(), MessengerError> {
        self.call_with_output(call).await.map(drop)
    }

    /// Returns once the changes of the call are stored.
    #[doc(hidden)]
    pub async fn call_with_output(&self, call: Call) -> Result<CallOutput, MessengerError> {
        self.call_and_read(Some(call), |_, output| output).await
    }

    #[doc(hidden)]
    pub async fn read_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&MessengerState) -> T + Send + 'static,
    ) -> Result<T, MessengerError> {
        self.call_and_read(None, |state, _| read(state)).await
    }

    async fn call_and_read<T: Send + 'static>(
        &self,
        call: Option<Call>,
        read: impl FnOnce(&MessengerState, CallOutput) -> T + Send + 'static,
    ) -> Result<T, MessengerError> {
        let (sender, result) = oneshot::channel();
        let queued = QueuedCall {
            call,
            done: Box::new(|it| drop(sender.send(it.map(|(state, output)| read(state, output))))),
        };
        self.queue_call(queued).await;
        result.await.map_err(|_| MessengerError::Closed)?
    }

    /// Drops the call if the worker has ended.
    fn queue_call(&self, call: QueuedCall) -> BoxFuture<'_, ()> {
        Box::pin(async move { drop(self.calls.send(call).await) })
    }

    #[doc(hidden)]
    pub async fn read_store<T: Send + 'static>(
        &self,
        read: impl AsyncFnOnce(&Store<'_, SqliteRows<'_>>) -> T + Send + 'static,
    ) -> Result<T, MessengerError> {
        self.read_database(|database| Ok(complete(read(&database.store())))).await
    }

    async fn read_database<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Database) -> Result<T, DatabaseError> + Send + 'static,
    ) -> Result<T, MessengerError> {
        let (sender, mut result) = oneshot::channel();
        // A closed database and a panic both drop the sender.
        let _ = self.spawn_read(Box::new(|database| drop(sender.send(read(database))))).await;
        Ok(result.try_recv().map_err(|_| MessengerError::Closed)??)
    }

    fn spawn_read(&self, read: Box<dyn FnOnce(&Database) + Send>) -> JoinHandle<Option<()>> {
        let reader = self.reader.clone();
        spawn_blocking(move || reader.lock().as_ref().map(read))
    }

    /// Writes a text to a user. Returns its id when it is stored on this device. It is sent as soon
    /// as possible. At most [`MESSAGE_BYTES_MAX`](crate::MESSAGE_BYTES_MAX) bytes.
    pub async fn send(
        &self,
        to_user: impl Into<Vec<u8>>,
        text: impl Into<String>,
    ) -> Result<[u8; 16], MessengerError> {
        self.send_body(to_user, MessageBody::Text(text.into())).await
    }

    /// Like [`Self::send`], with any body.
    pub async fn send_body(
        &self,
        to_user: impl Into<Vec<u8>>,
        body: MessageBody,
    ) -> Result<[u8; 16], MessengerError> {
        let to_user = to_user.into();
        let message_id = new_message_id();
        validate::user(&to_user).map_err(MessengerError::InvalidUser)?;
        body.check_for_sending()
            .map_err(|error| MessengerError::NotStored { reason: error.to_string() })?;
        self.call(Call::Send { message_id, to_user, body }).await?;
        Ok(message_id)
    }

    /// Sends a failed message again, for the key that its recipient has now. Does nothing for any
    /// other message.
    pub async fn retry(&self, message_id: [u8; 16]) -> Result<(), MessengerError> {
        self.call(Call::Retry(message_id)).await
    }

    /// Makes a waiting message fail, unless it has left this device.
    /// [`MessengerEvent::NotSent`](crate::MessengerEvent) reports that it was cancelled.
    pub async fn cancel(&self, message_id: [u8; 16]) -> Result<(), MessengerError> {
        self.call(Call::Cancel(message_id)).await
    }

    /// Reports messages of a user as read, to that user and to the other devices of this user.
    pub async fn show(
        &self,
        from_user: impl Into<Vec<u8>>,
        message_ids: Vec<[u8; 16]>,
    ) -> Result<(), MessengerError> {
        self.show_messages(from_user.into(), message_ids, true).await
    }

    /// Like [`Self::show`], but the messages stay unread on the other devices of this user. One
    /// that disappears still has one timer for all of them.
    pub async fn show_on_this_device(
        &self,
        from_user: impl Into<Vec<u8>>,
        message_ids: Vec<[u8; 16]>,
    ) -> Result<(), MessengerError> {
        self.show_messages(from_user.into(), message_ids, false).await
    }

    /// The user has passed these messages without seeing them. They are no longer unread on any
    /// device of this user, and their sender is not told. A message that disappears stays unread.
    pub async fn skip(
        &self,
        from_user: impl Into<Vec<u8>>,
        message_ids: Vec<[u8; 16]>,
    ) -> Result<(), MessengerError> {
        self.call(Call::Skip { from_user: content::check_user(from_user)?, message_ids }).await
    }

    async fn show_messages(
        &self,
        from_user: Vec<u8>,
        message_ids: Vec<[u8; 16]>,
        on_all_devices: bool,
    ) -> Result<(), MessengerError> {
        validate::user(&from_user).map_err(MessengerError::InvalidUser)?;
        if message_ids.is_empty() {
            return Ok(());
        }
        self.call(Call::Show { from_user, message_ids, on_all_devices }).await
    }

    /// Tells a user whether this user is typing. Call it with `true` at every key press. See
    /// [`MessengerState::set_typing`].
    pub async fn set_typing(
        &self,
        to_user: impl Into<Vec<u8>>,
        is_typing: bool,
    ) -> Result<(), MessengerError> {
        self.call(Call::SetTyping { to_user: to_user.into(), is_typing }).await
    }

    /// Sets whether this device shows its presence and sees that of others. See
    /// [`MessengerState::allow_presence`].
    pub async fn allow_presence(&self, is_allowed: bool) -> Result<(), MessengerError> {
        self.call(Call::AllowPresence(is_allowed)).await
    }

    /// The setting of [`Self::allow_presence`]. It is off by default.
    pub async fn is_presence_allowed(&self) -> Result<bool, MessengerError> {
        self.read_state(MessengerState::is_presence_allowed).await
    }

    /// Replaces the users for whom [`MessengerEvent::Presence`](crate::MessengerEvent) is reported.
    /// At most 16.
    pub async fn watch_presence(&self, users: Vec<Vec<u8>>) -> Result<(), MessengerError> {
        self.call(Call::WatchPresence(users)).await
    }

    /// The newest messages of a conversation. See [`Database::page`].
    pub async fn page(
        &self,
        user: impl Into<Vec<u8>>,
        before: Option<i64>,
        count: usize,
    ) -> Result<HistoryPage, MessengerError> {
        let user = user.into();
        self.read_database(move |database| database.page(&user, before, count)).await
    }

    /// Like [`Self::page`], with marks for gaps and for changes of keys.
    pub async fn timeline(
        &self,
        user: impl Into<Vec<u8>>,
        before: Option<i64>,
        count: usize,
    ) -> Result<Timeline, MessengerError> {
        let user = user.into();
        self.read_database(move |database| database.timeline(&user, before, count)).await
    }

    /// Received messages that were not shown. See [`Database::unread`].
    pub async fn unread(&self) -> Result<Vec<LocalMessage>, MessengerError> {
        self.read_database(Database::unread).await
    }

    /// The messages that have not left this device, oldest first. They include those that carry an
    /// edit, a deletion or another change.
    pub async fn unsent_messages(&self) -> Result<Vec<LocalMessage>, MessengerError> {
        self.read_database(Database::unsent).await
    }

    /// A message that this user has sent.
    pub async fn sent_message(
        &self,
        message_id: [u8; 16],
    ) -> Result<Option<LocalMessage>, MessengerError> {
        let key = MessageKey { from_user: self.user.to_vec(), message_id };
        self.read_database(move |database| database.find(&key)).await
    }

    /// All conversations. See [`Database::conversations`].
    pub async fn conversations(&self) -> Result<Vec<ConversationSummary>, MessengerError> {
        self.read_database(Database::conversations).await
    }

    /// The newest messages that contain a text. See [`Database::search`].
    pub async fn search(
        &self,
        text: impl Into<String>,
        count: usize,
    ) -> Result<Vec<LocalMessage>, MessengerError> {
        let text = text.into();
        self.read_database(move |database| database.search(&text, count)).await
    }

    /// The users whose names contain a text. See [`Database::search_contacts`].
    pub async fn search_contacts(
        &self,
        text: impl Into<String>,
    ) -> Result<Vec<Vec<u8>>, MessengerError> {
        let text = text.into();
        self.read_database(move |database| database.search_contacts(&text)).await
    }

    /// The connection, for example to change the push token.
    #[must_use]
    pub fn connection(&self) -> &Device {
        &self.device
    }

    /// Disconnects, and returns when nothing more is written to the database. Messages that were
    /// not sent stay in it.
    pub async fn shutdown(&self) {
        self.stop.send_replace(());
        self.stop.closed().await;
        self.device.shutdown().await;
    }

    /// Shuts down, and deletes the database with all keys and messages. For a user who signs out.
    /// Messages that were not sent are lost. The device stays in the user's list until another
    /// device removes it. Other processes must have closed the database.
    ///
    /// # Errors
    /// When a file cannot be deleted.
    pub async fn wipe(&self) -> Result<(), MessengerError> {
        self.shutdown().await;
        Ok(self.spawn_deletion().await.ok().flatten().ok_or(MessengerError::Closed)??)
    }

    fn spawn_deletion(&self) -> JoinHandle<Option<Result<(), DatabaseError>>> {
        let reader = self.reader.clone();
        spawn_blocking(move || reader.lock().take().map(Database::delete))
    }
}
