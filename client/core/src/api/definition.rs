//! The definition of calls, messages and events, from which the types of other languages are
//! generated.
//!
//! The generator of the TypeScript types includes this file, so it uses nothing else of this crate.

/// Passes the definition to a macro, which generates the types or conversions of one platform.
///
/// A field may have a default after `=`. Each field of `Message` has a function after `=>`, which
/// reads the field from a stored message and its annotations.
#[doc(hidden)]
#[macro_export]
macro_rules! with_api_definition {
    ($generate:ident) => {
        $generate! {
            /// The progress of a message.
            enum MessageState {
                /// A message of this user that is stored on this device only.
                Waiting,
                /// It is durable at the server.
                Sent,
                /// A device of the recipient has stored it.
                Delivered,
                /// The recipient has read it.
                Read,
                /// It was refused or cancelled, or was not delivered in time.
                Failed,
                /// A received message that was not shown.
                Unread,
                /// A received message that was shown.
                Shown,
            }

            /// Additional fields of a text message. A client that does not know the kind shows the
            /// text alone. Later releases may add kinds.
            enum MessageDetails {
                /// An answer to the message `id`, which `user` has written in this conversation.
                Reply { user: String, id: String },
                /// A copy of another message. It does not say who has written that one.
                Forwarded {},
            }

            /// A reaction to a message.
            struct Reaction {
                /// The user who has reacted.
                user: String,
                /// Any short text.
                emoji: String,
            }

            /// A file that belongs to a message.
            struct Attachment {
                /// Safe to use as the name of a file.
                name: String,
                /// As the sender claims. Do not open a file as HTML or SVG because it says so.
                media_type: String,
                /// The size.
                bytes: u64,
                /// The text that the sender has written; empty if there is none.
                caption: String,
                /// A small picture.
                thumbnail: Option<Vec<u8>>,
                /// In pixels; 0 if unknown.
                width: u32,
                /// Like `width`.
                height: u32,
                /// Secret: it finds, decrypts and checks the file.
                reference: String,
            }

            /// Content of a kind that the application defines.
            struct CustomContent {
                /// A name such as `org.example.poll`.
                kind: String,
                /// Opaque to Switchboard.
                data: Vec<u8>,
            }

            /// A file that is being uploaded, or whose upload was interrupted.
            struct Upload {
                /// The id that its message will have.
                id: String,
                /// The recipient.
                to: String,
                /// Send the same bytes with the same name to resume the upload.
                file: Attachment,
            }

            /// The settings of a conversation.
            struct ConversationSettings {
                /// Whether the application should show no notifications.
                muted: bool,
                /// New messages disappear this long after they were sent or shown; 0: never.
                timer_seconds: u32,
            }

            /// The name that a user has given to one of their devices.
            struct DeviceName {
                /// The number of the device.
                device: u16,
                /// Only the devices of this user know it.
                name: String,
            }

            /// The state of recovery on this device.
            struct RecoveryStatus {
                /// The recovery key. Unset while recovery is off.
                key: Option<String>,
                /// Whether a backup or a restore that the application has asked for is running.
                busy: bool,
                /// Why the last backup or restore has failed.
                failure: Option<String>,
            }

            /// A message in the database of this device.
            struct Message {
                /// Unique among the messages of its sender.
                id: String => |message, _| format_message_id(message.key.message_id),
                /// The user who has written the message.
                from_user: String => |message, _| format_user(&message.key.from_user),
                /// The device on which it was written.
                from_device: u16 => |message, _| message.from_device,
                /// The other user of the conversation.
                conversation: String => |message, _| format_user(&message.conversation),
                /// When it was written, by the clock of the sending device. In JavaScript, Unix
                /// milliseconds.
                written_at: SystemTime => |message, _| to_time(message.written_at_ms),
                /// Whether it was encrypted between the devices.
                encrypted: bool => |message, _| message.is_encrypted,
                /// The progress of the message.
                state: MessageState => |message, _| message.state.into(),
                /// Why the message has failed.
                refusal: Option<String> => |message, _| message.refusal.clone(),
                /// The text. Unset if the message has data.
                text: Option<String> => |message, _| message.body.text().map(str::to_owned),
                /// Data of the application.
                data: Option<Vec<u8>>
                    => |message, _| message.body.text().is_none().then(|| message.body.as_bytes().to_vec()),
                /// Unset for a plain text, and for a kind that this release does not know.
                details: Option<MessageDetails> = None => |message, _| message.body.details(),
                /// True if the text is that of an edit.
                edited: Option<bool> = None
                    => |_, annotations| annotations.is_edited.then_some(true),
                /// True if the author has deleted it for everyone. The text is a placeholder.
                deleted: Option<bool> = None
                    => |_, annotations| annotations.is_deleted.then_some(true),
                /// At most one of each user. Unset if there are none.
                reactions: Option<Vec<Reaction>> = None
                    => |_, annotations| to_nonempty(&annotations.reactions),
                /// When the message disappears. Until it is sent or shown, it stays, and this is
                /// only the earliest time.
                expires_at: Option<SystemTime> = None
                    => |_, annotations| annotations.expires_at_ms.map(to_time),
                /// The message says that its sender has set the timer to this; 0: off.
                timer_seconds: Option<u32> = None
                    => |message, _| message.amendment()?.timer_seconds(),
                /// The attachment. The text is its caption, or else names the file.
                file: Option<Attachment> = None
                    => |message, _| Some(Attachment::new(message.body.file()?, message)),
                /// Content of the application. The text is its fallback.
                custom: Option<CustomContent> = None
                    => |message, _| message.body.custom().map(CustomContent::from),
            }

            /// A part of a conversation.
            struct HistoryPage {
                /// The messages, oldest first.
                messages: Vec<Message>,
                /// The cursor to pass to `history` for older messages. Unset if there are none.
                before: Option<i64>,
                /// Where this device lacks messages. Each is the number of messages before the gap.
                gaps: Vec<u32> = [],
                /// Where the other user got a new key, counted like `gaps`.
                key_changes: Vec<u32> = [],
            }

            /// A conversation with its newest message.
            struct Conversation {
                /// The other user.
                user: String,
                /// The newest message.
                newest: Message,
                /// Number of messages that were not shown.
                unread: u64,
                /// True if the conversation is muted.
                muted: Option<bool> = None,
            }

            /// Who may write to a user.
            enum AccessPolicy {
                /// As the operator has chosen for all users.
                ClusterDefault,
                /// Every user who is neither blocked nor forbidden.
                Everybody,
                /// Only allowed users.
                AllowedOnly,
            }

            /// The access list as this device knows it, with its own changes.
            struct AccessList {
                /// Nothing of these users arrives.
                blocked: Vec<String>,
                /// These users may write even if the policy admits only allowed users.
                allowed: Vec<String>,
                /// The back end has forbidden these users to write.
                forbidden: Vec<String>,
                /// Who may write.
                policy: AccessPolicy,
                /// Whether the server has yet to answer a change of this device.
                has_unsent_changes: bool,
            }

            /// The ids of the messages that were named for a report.
            struct ReportSummary {
                /// The report discloses these messages.
                included: Vec<String>,
                /// These are left out, because this device cannot prove that the user has sent
                /// them. A message is in both lists if only its file is left out.
                unproven: Vec<String>,
            }

            /// An event of a messenger. Later releases may add variants.
            enum Event {
                /// A message was stored: a received one, or one that this user has written
                /// elsewhere.
                Message { message: Message },
                /// A message of this user has reached a higher state. A failed one can be retried,
                /// or arrive after all.
                State { conversation: String, id: String, state: MessageState },
                /// A message has failed. The application can retry it.
                NotSent { conversation: String, id: String, reason: String },
                /// Messages from `user` were shown on another device, or in any tab of a browser.
                Shown { user: String, ids: Vec<String> },
                /// A user has started or stopped typing.
                Typing { user: String, typing: bool },
                /// A watched user has become present or absent.
                Presence { user: String, present: bool },
                /// The device is connected.
                Online,
                /// The device is not connected. If it is `stopped`, it waits for `reconnect`: the
                /// login was refused, or the same device has connected from elsewhere.
                Offline { reason: String, stopped: bool, token_refused: bool },
                /// The server has not stored the push token. The previous one stays in use.
                PushTokenRefused { reason: String },
                /// The device has caught up after connecting: it has stored all messages from its
                /// mailbox. It has also sent all its own messages, except those that wait for a
                /// recipient's keys.
                Drained,
                /// No device of `user` encrypts yet. Messages wait until one does.
                WaitingForKeys { user: String },
                /// A user has new devices.
                DevicesAdded { user: String, devices: Vec<u16> },
                /// A user has removed devices.
                DevicesRemoved { user: String, devices: Vec<u16> },
                /// A user has a new key. Compare the safety number, then confirm the key.
                KeyChanged { user: String },
                /// The server has returned keys that are not authentic. They were ignored.
                InvalidKeys { user: String, reason: String },
                /// A message from `user` cannot be read. It was requested again.
                Unreadable { user: String, reason: String },
                /// A message that names `user` as its sender was ignored, because it is not
                /// authentic.
                Forged { user: String },
                /// `user` has written a message with a newer release. It appears after an update.
                UpdateNeeded { user: String },
                /// This device is new. Pass the code to `link` on another device of the user. If
                /// another device has the same device number, linking replaces that device.
                NotLinked { code: String, number_taken: bool },
                /// This device belongs to the account.
                Linked,
                /// Another device has removed this one.
                Removed,
                /// Progress of the history transfer to a new device, which may be this device.
                History { device: u16, messages: u64, total: u64, complete: bool },
                /// Another process has changed the database. Load the visible messages again.
                Changed,
                /// The database cannot be written. Nothing is acknowledged or sent until it can.
                StorageFailed { reason: String },
                /// The clock of this device is more than five minutes ahead of the gateway's, or
                /// behind it if the number is negative. Messages show wrong times, and typing and
                /// presence do not work.
                WrongClock { ahead_ms: i64 },
                /// Messages were written for an earlier key of `user`. They wait until the new key
                /// is confirmed.
                WaitingForConfirmation { user: String },
                /// This device lacks messages, and asks for them. A page has a mark in their place.
                GapOpened { conversation: String },
                /// A missing message has arrived, or will not come. Load the visible messages
                /// again.
                GapFilled { conversation: String },
                /// This device may have missed messages, and asks other devices about them.
                CatchingUp { reason: String },
                /// The recipient does not accept messages from this user. `NotSent` follows.
                NotAllowed { conversation: String, id: String },
                /// The access list has changed, on any device or at the back end.
                AccessChanged,
                /// The server has refused a change of the access list, which is undone.
                AccessRefused { reason: String },
                /// The server has all reports of this device about `user`.
                Reported { user: String },
                /// The server has refused a report. It is sent again after an hour, or after a
                /// restart.
                ReportDelayed { user: String, reason: String },
                /// A message was edited, deleted for everyone, or has other reactions. It also
                /// follows a new message that has any of these, or that will disappear.
                MessageChanged { message: Message },
                /// A message was deleted for this user, or has disappeared.
                MessageRemoved { conversation: String, from_user: String, id: String },
                /// The timer or the muting of a conversation may have changed. If `conversation` is
                /// this user, so may the read receipts and the names of devices.
                SettingsChanged { conversation: String },
                /// Content of the application that is not stored.
                Transient { message: Message },
                /// The status of recovery has changed.
                RecoveryChanged,
            }
        }
    };
}

/// Like [`with_api_definition`], for the calls that need nothing of a platform. The body of a
/// change makes a [`Call`](crate::runtime::Call); `new_id` is a UUIDv7 that stays the same if the
/// platform repeats the call. A query looks at the messenger's `state`, and a read at its `store`.
#[doc(hidden)]
#[macro_export]
macro_rules! with_call_definition {
    // Gives each call the form `section context [docs] name(arguments) [defaults] [output] body`.
    (@flatten $generate:ident $($section:ident $context:tt { $(
        $(#[doc = $doc:tt])* fn $name:ident $arguments:tt $(default $defaults:tt)? $(-> $output:ty)? { $($body:tt)* }
    )* })*) => {
        $generate! { $($($section $context [$($doc)*] $name $arguments [$($defaults)?] [$($output)?] { $($body)* })*)* }
    };
    ($generate:ident) => {
        $crate::with_call_definition! {
            @flatten $generate
            changes(new_id) {
                /// Writes a text. Returns its id when it is stored on this device. It is sent as
                /// soon as possible, also after a restart.
                fn send(to: String, text: String) -> String { write(new_id, &to, MessageBody::Text(text))? }
                /// Like `send`, with details, for example those of a reply.
                fn send_with_details(to: String, text: String, details: MessageDetails) -> String {
                    let body = MessageBody::with_details(&text, &details);
                    write(new_id, &to, body.map_err(|error| error.to_string())?)?
                }
                /// Like `send`, with data of the application.
                fn send_data(to: String, data: Vec<u8>) -> String { write(new_id, &to, MessageBody::Data(data))? }
                /// Sends content of the application. Clients that do not know the kind show
                /// `fallback`. Content that is not `stored` is an event on the devices that get it
                /// within a minute.
                fn send_custom(to: String, kind: String, data: Vec<u8>, fallback: String,
                    unread: bool, wakes: bool, stored: bool)
                    default(fallback = "", unread = true, wakes = true, stored = true) -> String {
                    let content = CustomContent {
                        kind, data, is_never_unread: !unread, is_silent: !wakes, is_transient: !stored,
                    };
                    let to_user = parse_valid_user(&to)?;
                    Call::Content(new_id, ContentCall::SendCustom { to_user, content, fallback })
                }
                /// Reacts to a message of `author`. An empty `emoji` takes the reaction back.
                fn react(author: String, id: String, emoji: String) -> String {
                    Call::Content(new_id, ContentCall::React(parse_key(&author, &id)?, emoji))
                }
                /// Replaces the text or the caption of a message of this user.
                fn edit(id: String, text: String) -> String {
                    Call::Content(new_id, ContentCall::Edit(parse_message_id(&id)?, text))
                }
                /// Replaces a message of this user with a placeholder, for both users.
                fn delete_for_everyone(id: String) -> String {
                    Call::Content(new_id, ContentCall::DeleteForEveryone(parse_message_id(&id)?))
                }
                /// Deletes a message of `author` on all devices of this user.
                fn delete_for_me(author: String, id: String) {
                    Call::Content(new_id, ContentCall::DeleteForMe(parse_key(&author, &id)?))
                }
                /// Like `delete_for_me`, for all messages that this device has with `user`.
                fn delete_conversation(user: String) {
                    Call::Content(new_id, ContentCall::DeleteConversation(parse_valid_user(&user)?))
                }
                /// Lets new messages of both users disappear after this time; 0: never.
                fn set_timer(user: String, seconds: u32) -> String {
                    Call::Content(new_id, ContentCall::SetTimer(parse_valid_user(&user)?, seconds))
                }
                /// Mutes a conversation on all devices of this user, or ends that.
                fn set_muted(user: String, muted: bool) {
                    Call::Content(new_id, ContentCall::SetMuted(parse_valid_user(&user)?, muted))
                }
                /// Sets whether senders learn that this user has read their messages, on all
                /// devices of this user.
                fn set_read_receipts(enabled: bool) {
                    Call::Content(new_id, ContentCall::SetReadReceipts(enabled))
                }
                /// Names a linked device of this user, with up to 64 bytes. An empty name removes
                /// the name.
                fn set_device_name(device: u16, name: String) {
                    Call::Content(new_id, ContentCall::SetDeviceName(device, name))
                }
                /// Gives up on an upload, and frees its quota.
                fn cancel_upload(id: String) {
                    Call::Content(parse_message_id(&id)?, ContentCall::CancelUpload)
                }
                /// Sends a failed message again. Does nothing for any other message.
                fn retry(id: String) { Call::Retry(parse_message_id(&id)?) }
                /// Makes a waiting message fail, unless it has left this device. An event reports
                /// it.
                fn cancel(id: String) { Call::Cancel(parse_message_id(&id)?) }
                /// Marks messages from `user` as shown. Their sender sees them as read.
                fn mark_shown(user: String, ids: Vec<String>) {
                    let message_ids = parse_all(&ids, parse_message_id)?;
                    Call::Show { from_user: parse_valid_user(&user)?, message_ids, on_all_devices: true }
                }
                /// The user has passed these messages without seeing them. They are no longer
                /// unread, and their sender is not told. A message that disappears stays unread.
                fn mark_skipped(user: String, ids: Vec<String>) {
                    let message_ids = parse_all(&ids, parse_message_id)?;
                    Call::Skip { from_user: parse_valid_user(&user)?, message_ids }
                }
                /// Tells a user whether this user is typing. Call it at every key press. Typing
                /// ends by itself after 6 seconds, and with the next message.
                fn set_typing(to: String, typing: bool) default(typing = true) {
                    Call::SetTyping { to_user: parse_valid_user(&to)?, is_typing: typing }
                }
                /// Sets whether this device shows its presence and sees that of others. The setting
                /// is stored.
                fn allow_presence(allowed: bool) { Call::AllowPresence(allowed) }
                /// Replaces the users whose presence is reported, at most 16. Both users must allow
                /// presence, and each must have written to the other.
                fn watch_presence(users: Vec<String>) {
                    Call::WatchPresence(parse_all(&users, parse_valid_user)?)
                }
                /// Accepts the new key of `user`. Call it when the person who uses this device has
                /// seen that the key has changed.
                fn confirm_key(user: String) { Call::ConfirmKey(parse_valid_user(&user)?) }
                /// Adds a new device of this user, and returns its number. The new device reports
                /// the code in its event `NotLinked`.
                fn link(code: String) -> u16 { Call::Link(code) }
                /// Removes another device of this user.
                fn remove_device(device: u16) { Call::RemoveDevice(device) }
                /// Gives the user a new key and removes all other devices. For users who have lost
                /// them.
                fn reset_account() { Call::ResetAccount }
                /// Nothing of `user` arrives any more, on any device. The user is not told.
                fn block(user: String) { change_access(AccessChange::Block, &user)? }
                /// Ends a block. What the user has written before does not arrive.
                fn unblock(user: String) { change_access(AccessChange::Unblock, &user)? }
                /// Lets a user write even if the policy admits only allowed users.
                fn allow(user: String) { change_access(AccessChange::Allow, &user)? }
                /// Takes back `allow`.
                fn disallow(user: String) { change_access(AccessChange::Disallow, &user)? }
                /// Sets who may write to this user.
                fn set_access_policy(policy: AccessPolicy) {
                    Call::ChangeAccess(AccessChange::Policy(policy))
                }
                /// Discloses messages of `user` to the back end; without `ids`, the latest 20. The
                /// report stays on this device until the server has it. `reason` has up to 2,048
                /// bytes.
                fn report(user: String, ids: Option<Vec<String>>, reason: String)
                    default(ids = None, reason = "") -> ReportSummary
                {
                    let message_ids = ids.map(|ids| parse_all(&ids, parse_message_id)).transpose()?;
                    Call::Report { id: new_id, user: parse_valid_user(&user)?, message_ids, reason }
                }
            }
            queries(state) {
                /// Whether this device allows presence. It is off by default.
                fn is_presence_allowed() -> bool { state.is_presence_allowed() }
                /// Whether a user has a new key that was not confirmed.
                fn has_changed_key(user: String) -> bool { state.has_changed_key(&parse_valid_user(&user)?) }
                /// Whether the server has named the key of a user since the last request for the
                /// safety number. Otherwise the number may be that of a replaced key.
                fn has_current_key(user: String) -> bool {
                    state.has_current_key(&parse_valid_user(&user)?)
                }
                /// Whether senders learn that this user has read their messages. It is on by
                /// default.
                fn sends_read_receipts() -> bool { state.sends_read_receipts() }
                /// The linked devices of this user that have a name.
                fn device_names() -> Vec<DeviceName> {
                    let names = state.device_names();
                    names.map(|(device, name)| DeviceName { device, name: name.into() }).collect()
                }
                /// The known devices of a user.
                fn devices(user: String) -> Vec<u16> { state.devices(&parse_valid_user(&user)?).collect() }
                /// The number of this device; 0 until the gateway has given it one.
                fn device_number() -> u16 { state.device() }
                /// Whether this device belongs to the account of its user.
                fn is_linked() -> bool { state.is_linked() }
                /// Who may write to this user. It works without a connection.
                fn access_list() -> AccessList { state.access_list().into() }
                /// The files that are being uploaded, or whose upload was interrupted.
                fn uploads() -> Vec<Upload> {
                    state.uploads().iter().map(Upload::from).collect()
                }
                /// Whether recovery is on, and how the last backup or restore has ended.
                fn recovery_status() -> RecoveryStatus {
                    state.recovery_status().into()
                }
                /// Whether this device is new, and its user has a backup. Then ask for the recovery
                /// key before `reset_account`. The event `RecoveryChanged` says when to ask again.
                fn has_backup_to_restore() -> bool { state.has_backup_to_restore() }
                /// Whether `back_up` has failed because the user has a backup with an unknown key.
                fn has_other_backup() -> bool {
                    state.recovery_status().failure == Some(RecoveryError::BackupExists)
                }
                /// Whether this device is new, and the account has a device that could link it.
                fn can_be_linked() -> bool { state.can_be_linked() }
                /// The number of reports that the server does not have yet.
                fn unsent_reports() -> u32 { state.unsent_reports() as u32 }
            }
            reads(store, decompose) {
                /// The newest messages of a conversation, or those before an earlier page.
                fn history(user: String, before: Option<i64>, count: u32)
                    default(before = None, count = 50) -> HistoryPage
                {
                    let user = parse_valid_user(&user).map_err(ReadError::Invalid)?;
                    let before = before.map(|id| id.max(0).cast_unsigned());
                    store.page(&user, before, count as usize).await?.into()
                }
                /// All conversations, the one with the newest message first.
                fn conversations() -> Vec<Conversation> { let mut found = Vec::new();
                    for (newest, unread) in store.conversations().await? {
                        let muted = store.settings(&newest.conversation).await?.is_muted.then_some(true);
                        let newest = annotate(store, newest).await?;
                        found.push(Conversation { user: newest.conversation.clone(), newest, unread, muted });
                    }
                    found
                }
                /// A message of `author`, for example one that a reply names.
                fn message(author: String, id: String) -> Option<Message> {
                    let key = parse_key(&author, &id).map_err(ReadError::Invalid)?;
                    store.find_annotated(&key).await?.map(Message::from)
                }
                /// The settings of the conversation with `user`.
                fn conversation_settings(user: String) -> ConversationSettings {
                    store.settings(&parse_valid_user(&user).map_err(ReadError::Invalid)?).await?.into()
                }
                /// The other users of the conversations whose names contain a text. Letter case and
                /// accents do not matter.
                fn search_contacts(text: String) -> Vec<String> {
                    let users = store.search_contacts(&text, decompose).await?;
                    users.iter().map(|it| format_user(it)).collect()
                }
                /// The newest messages that contain a text, also in the name of their file, newest
                /// first. Letter case and accents do not matter.
                fn search(text: String, count: u32) default(count = 50) -> Vec<Message> {
                    let mut found = Vec::new();
                    for message in store.search(&text, count as usize, decompose).await? {
                        found.push(annotate(store, message).await?);
                    }
                    found
                }
            }
        }
    };
}

/// The name that a field or a variant has in JavaScript.
#[must_use]
pub fn script_name(name: &str) -> String {
    let name = if name == "from_user" { "from" } else { name };
    let mut words = name.split('_').filter_map(|word| word.split_at_checked(1));
    let first = words.next().map(|(initial, rest)| initial.to_ascii_lowercase() + rest);
    let others = words.map(|(initial, rest)| initial.to_ascii_uppercase() + rest);
    first.into_iter().chain(others).collect()
}
