//! The object that the application calls.

mod files;

use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_api::validate;
use switchboard_core::{MessengerState, api::calls};
use switchboard_device::{Offline, new_message_id};
use switchboard_messenger::{self as native, Update};
use tokio::sync::{Mutex as AsyncMutex, mpsc};

pub use self::files::{FileOptions, QueuedFile, TransferProgress};
use crate::{
    error::{MessengerError, TransferError, parse_user},
    event::{
        AccessList, AccessPolicy, Conversation, ConversationSettings, Convert as _, DeviceName,
        Event, HistoryPage, Message, MessageDetails, RecoveryStatus, ReportSummary, Upload,
    },
    options::{MessengerOptions, TokenProvider},
    runtime::{run_transfer, with_runtime},
};

/// A device that encrypts its messages and keeps them in a database. Any thread may call it.
#[derive(uniffi::Object)]
pub struct Messenger {
    /// `None` after the shutdown, so that closing the database needs no garbage collection.
    native: Mutex<Option<native::Messenger>>,
    /// Locked by the caller that waits for the next event.
    updates: AsyncMutex<mpsc::Receiver<Update>>,
    /// Holds the event received from `updates` until the application takes it.
    next_event: Mutex<Option<Event>>,
}

impl Messenger {
    fn native(&self) -> Result<native::Messenger, MessengerError> {
        self.native.lock().clone().ok_or(MessengerError::Closed)
    }
}

#[uniffi::export]
impl Messenger {
    /// Opens the database of a device, and creates it if there is none. Returns when messages can
    /// be read and written, also without a connection.
    #[uniffi::constructor(default(tokens = None))]
    pub async fn open(
        options: MessengerOptions,
        tokens: Option<Arc<dyn TokenProvider>>,
    ) -> Result<Self, MessengerError> {
        let key = options.parse_database_key()?;
        let device_options = options.to_device_options()?;
        let path = options.database;
        let (native, updates) = with_runtime(async {
            let Some(tokens) = tokens else {
                return native::Messenger::start(device_options, path, &key).await;
            };
            let token = move || {
                let tokens = Arc::clone(&tokens);
                async move { tokens.token().await }
            };
            native::Messenger::start_with_tokens(device_options, path, &key, token).await
        })
        .await?;
        Ok(Self {
            native: Mutex::new(Some(native)),
            updates: AsyncMutex::new(updates),
            next_event: Mutex::new(None),
        })
    }

    /// Waits until `take_event` has an event to return. Returns false if the messenger has stopped
    /// and no event is left. Applications use the wrapper `events` instead.
    // Waiting and taking are separate, because UniFFI drops the result of a cancelled call.
    pub async fn wait_for_event(&self) -> bool {
        let mut updates = self.updates.lock().await;
        while self.next_event.lock().is_none() {
            let Some(update) = updates.recv().await else { return false };
            *self.next_event.lock() = Event::from_update(update);
        }
        true
    }

    /// Takes the event that `wait_for_event` has received. Applications use the wrapper `events`
    /// instead.
    pub fn take_event(&self) -> Option<Event> {
        self.next_event.lock().take()
    }

    /// Received messages that were not shown, in the order of arrival.
    pub async fn unread(&self) -> Result<Vec<Message>, MessengerError> {
        Ok(with_runtime(self.native()?.unread()).await?.into_iter().map(Message::from).collect())
    }

    /// The number that two users compare, to make sure that the server has not replaced their keys.
    /// There is none while either has no keys. The device first asks for the present key of `user`;
    /// `has_current_key` says whether it got an answer.
    pub async fn safety_number(&self, user: String) -> Result<Option<String>, MessengerError> {
        let number = with_runtime(self.native()?.safety_number(parse_user(&user)?)).await?;
        Ok(number.map(|number| number.to_string()))
    }

    /// The devices of this user that have logged in, but do not belong to the account.
    pub async fn unlinked_devices(&self) -> Result<Vec<u16>, MessengerError> {
        with_runtime(self.native()?.unlinked_devices()).await
    }

    /// Turns recovery on, or brings the backup up to date. Returns the recovery key when the server has
    /// the backup. With `new_key`, the previous key no longer opens it. Without, the call fails rather
    /// than replace a backup whose key this device has never had: see `has_other_backup`.
    #[uniffi::method(default(new_key = false))]
    pub async fn back_up(&self, new_key: bool) -> Result<String, TransferError> {
        if new_key {
            run_transfer(self.native()?.back_up_with_new_key()).await
        } else {
            run_transfer(self.native()?.back_up()).await
        }
    }

    /// Turns recovery off on all devices of the user, and deletes the backup.
    pub async fn delete_backup(&self) -> Result<(), TransferError> {
        run_transfer(self.native()?.delete_backup()).await
    }

    /// Joins the account without another device. Returns when this device is linked and has the history.
    /// Take the events meanwhile.
    pub async fn restore(&self, recovery_key: String) -> Result<(), TransferError> {
        run_transfer(self.native()?.restore(recovery_key)).await
    }

    /// Changes the token that wakes this device up. Without a token, it is not woken up any more. A
    /// connected device logs in again, and the event `Online` reports that the server has received
    /// the change.
    pub async fn set_push_token(&self, token: Option<String>) -> Result<(), MessengerError> {
        let token = token.unwrap_or_default();
        validate::push_token(&token).map_err(MessengerError::invalid_argument)?;
        self.native()?.connection().set_push_token(token).await;
        Ok(())
    }

    /// Closes the connection until `reconnect`. Call it when the application goes to the
    /// background, so that the next message causes a wake-up at once.
    pub async fn disconnect(&self) -> Result<(), MessengerError> {
        self.native()?.connection().go_offline(Offline::Goodbye).await;
        Ok(())
    }

    /// Connects now, also after the connection was stopped. A QUIC connection continues on the
    /// current network.
    pub fn reconnect(&self) -> Result<(), MessengerError> {
        let native = self.native()?;
        native.connection().network_changed();
        native.connection().go_online();
        Ok(())
    }

    /// Disconnects and closes the database. Messages that were not sent stay in it.
    pub async fn shutdown(&self) {
        let native = self.native.lock().take();
        if let Some(native) = native {
            native.shutdown().await;
        }
    }

    /// Shuts down, and deletes the database with all keys and messages. For a user who signs out.
    /// Call it instead of `shutdown`.
    pub async fn wipe(&self) -> Result<(), MessengerError> {
        let native = self.native.lock().take().ok_or(MessengerError::Closed)?;
        with_runtime(native.wipe()).await
    }
}

macro_rules! export_calls {
    ($($section:ident $_context:tt $doc:tt $name:ident $arguments:tt $defaults:tt [$($output:ty)?] $_body:tt)*) => {
        $(export_calls! { @method $section $doc $name $arguments $defaults [$($output,)? ()] })*
    };
    (@method $section:ident [$($doc:tt)*] $name:ident($($argument:ident: $type:ty),*)
        [$($defaults:tt)?] [$output:ty $(, ())?]
    ) => {
        #[uniffi::export]
        impl Messenger {
            $(#[doc = $doc])*
            $(#[uniffi::method(default $defaults)])?
            #[allow(clippy::too_many_arguments, reason = "other languages name them")]
            pub async fn $name(&self, $($argument: $type),*) -> Result<$output, MessengerError> {
                let native = self.native()?;
                Ok(export_calls!(@$section native $name $($argument.convert()),*).convert())
            }
        }
    };
    (@changes $native:ident $name:ident $($argument:expr),*) => {{
        let change = calls::$name(new_message_id(), $($argument),*);
        let (call, to_result) = change.map_err(MessengerError::InvalidArgument)?;
        to_result($native.call_checked(call).await?)
    }};
    (@queries $native:ident $name:ident $($argument:expr),*) => {{
        let read = move |state: &MessengerState| calls::$name(state, $($argument),*);
        $native.read_state(read).await?.map_err(MessengerError::InvalidArgument)?
    }};
    (@reads $native:ident $name:ident $($argument:expr),*) => {
        with_runtime($native.read_store(async move |store| {
            calls::$name(store, native::decompose, $($argument),*).await
        })).await??
    };
}

switchboard_core::with_call_definition!(export_calls);
