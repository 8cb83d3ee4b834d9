//! The calls about kinds of content, attachments and recovery.

use switchboard_api::silent_message;

use super::Runtime;
use crate::{
    content::{
        Amendment, AmendmentDraft, AmendmentKind, ContentCall, ContentError, DELETION_TEXT, Extras,
        Scope, Target,
    },
    encryption::{TimerSetting, random_bytes},
    limits::{NAME_BYTES_MAX, TRANSIENT_LIFE_MS},
    messenger::{MessageBody, Upload, WriteError},
    store::{Rows, Store, settings_key},
};

/// Messages that one deletion names.
const DELETED_IDS_MAX: usize = 2_048;

/// What a call has to write.
enum Draft {
    Nothing,
    Upload(Box<Upload>),
    UploadedFile(Box<Upload>),
    Message(Vec<u8>, MessageBody),
    Amendment(AmendmentDraft),
    Deletions(Vec<u8>),
}

/// The id of the message that a call has written, and the upload that it has begun.
pub(super) type ContentOutput = Result<([u8; 16], Option<Box<Upload>>), ContentError>;

impl Runtime {
    /// Does nothing if the message is stored already. `timer_seconds` is for content that the user
    /// has sent earlier.
    pub(super) async fn write<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        message_id: [u8; 16],
        to_user: &[u8],
        body: MessageBody,
        timer_seconds: Option<u32>,
    ) -> Result<Result<(), WriteError>, R::Error> {
        if store.find(&self.messenger.own_key(message_id)).await?.is_some() {
            return Ok(Ok(()));
        }
        let mut timer = store.timer(to_user).await?;
        if timer.is_some() && body.extras().amendment.is_some() {
            timer = None;
        }
        if let Some(seconds) = timer_seconds
            && seconds != timer.as_ref().map_or(0, |timer| timer.seconds)
        {
            // With the lowest version, it replaces no change of the conversation's timer.
            timer = Some(TimerSetting { seconds, ..<_>::default() });
        }
        match self.messenger.send_with_timer(message_id, to_user, body, timer, self.now_ms) {
            Ok(output) => self.store_output(store, output).await.map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }

    pub(super) async fn handle_content_call<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        mut id: [u8; 16],
        mut call: ContentCall,
    ) -> Result<ContentOutput, R::Error> {
        let is_silent = match &call {
            ContentCall::SendCustom { content, .. } => content.is_silent,
            ContentCall::BeginUpload(_) | ContentCall::FinishUpload | ContentCall::CancelUpload => {
                false
            }
            _ => true,
        };
        if is_silent {
            id = silent_message::mark(id);
        }
        if store.find(&self.messenger.own_key(id)).await?.is_some() {
            return Ok(Ok((id, None)));
        }
        if let ContentCall::BeginUpload(new) = &mut call
            && new.timer_seconds.is_none()
        {
            new.timer_seconds = Some(store.settings(&new.to_user).await?.timer_seconds);
        }
        let mut timer_seconds = None;
        let messages = match self.draft(id, call) {
            Ok(Draft::Nothing) => Vec::new(),
            Ok(Draft::Upload(upload)) => {
                return Ok(Ok((upload.message.key.message_id, Some(upload))));
            }
            Ok(Draft::UploadedFile(upload)) => {
                timer_seconds = upload.timer_seconds;
                vec![(upload.message.conversation, upload.message.body)]
            }
            Ok(Draft::Message(to_user, body)) => vec![(to_user, body)],
            Ok(Draft::Deletions(user)) => self.delete_all(store, &user).await?,
            Ok(Draft::Amendment(AmendmentDraft { kind, target, value, text })) => {
                let mut amendment = Amendment::new(kind, &value);
                match self.aim(store, &mut amendment, target).await? {
                    Ok(()) => vec![self.address(amendment, &text)],
                    Err(error) => return Ok(Err(error)),
                }
            }
            Err(error) => return Ok(Err(error)),
        };
        let mut next_id = id;
        for (to_user, body) in messages {
            if self.write(store, next_id, &to_user, body, timer_seconds).await?.is_err() {
                return Ok(Err(ContentError::TooLong));
            }
            next_id = silent_message::mark(
                u128::from_be_bytes(next_id).wrapping_add(1 << 8).to_be_bytes(),
            );
        }
        Ok(Ok((id, None)))
    }

    fn draft(&mut self, id: [u8; 16], call: ContentCall) -> Result<Draft, ContentError> {
        let messenger = &mut self.messenger;
        Ok(match call {
            ContentCall::DeleteConversation(user) => Draft::Deletions(user),
            ContentCall::SetReadReceipts(are_sent) => {
                let change = messenger.draft_read_receipts(are_sent);
                self.draft_account_setting(change)
            }
            ContentCall::SetDeviceName(device, name) => {
                let change = messenger.draft_device_name(device, &name)?;
                self.draft_account_setting(change)
            }
            ContentCall::SendCustom { to_user, content, fallback } => {
                if !(1..=NAME_BYTES_MAX).contains(&content.kind.len()) {
                    return Err(ContentError::InvalidKind);
                }
                let text =
                    if fallback.is_empty() { format!("({})", content.kind) } else { fallback };
                let until_ms = messenger.server_time_ms() + TRANSIENT_LIFE_MS;
                let transient_until_ms = if content.is_transient { until_ms } else { 0 };
                let extras = Extras { custom: Some(content), transient_until_ms, ..<_>::default() };
                Draft::Message(to_user, MessageBody::Data(extras.pack(&text)))
            }
            ContentCall::BeginUpload(new) => {
                Draft::Upload(messenger.begin_upload(id, *new)?.into())
            }
            ContentCall::FinishUpload => Draft::UploadedFile(
                messenger.take_upload(id).ok_or(ContentError::Cancelled)?.into(),
            ),
            ContentCall::CancelUpload => {
                messenger.cancel_upload(id);
                Draft::Nothing
            }
            ContentCall::BackUp { new_key } => self.draft_recovery_key(true, new_key),
            ContentCall::DeleteBackup => self.draft_recovery_key(false, true),
            ContentCall::Restore(key) => {
                messenger.begin_recovery(&key);
                Draft::Nothing
            }
            call => call.into_amendment()?.map_or(Draft::Nothing, Draft::Amendment),
        })
    }

    /// Turns recovery on, once it is known that this replaces no backup by mistake.
    pub(super) async fn create_due_recovery_key<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        if self.messenger.is_recovery_key_due() {
            let id = self.new_message_id();
            let call = ContentCall::BackUp { new_key: true };
            // The message with the key is too short to be refused.
            let _ = self.handle_content_call(store, id, call).await?;
        }
        Ok(())
    }

    /// For a message that no call of the application has asked for.
    pub(super) fn new_message_id(&self) -> [u8; 16] {
        let random = random_bytes().first_chunk().copied().unwrap_or_default();
        uuid::Builder::from_unix_timestamp_millis(self.now_ms, &random).into_uuid().into_bytes()
    }

    fn draft_account_setting(&self, change: Amendment) -> Draft {
        let (to_user, body) = self.address(change, "(changed a setting)");
        Draft::Message(to_user, body)
    }

    fn draft_recovery_key(&mut self, is_on: bool, new_key: bool) -> Draft {
        let Some(amendment) = self.messenger.request_backup(is_on, new_key) else {
            return Draft::Nothing;
        };
        let (to_user, body) = self.address(amendment, "(changed the recovery key)");
        Draft::Message(to_user, body)
    }

    /// Gives an amendment its target and its version.
    async fn aim<R: Rows>(
        &self,
        store: &Store<'_, R>,
        amendment: &mut Amendment,
        target: Target,
    ) -> Result<Result<(), ContentError>, R::Error> {
        let kind = amendment.kind();
        let target = match target {
            Target::Message(key) => key,
            Target::OwnMessage(id) => self.messenger.own_key(id),
            Target::Conversation(user) => {
                amendment.conversation = user;
                settings_key()
            }
        };
        let scope = kind.rules().scope;
        if scope != Scope::Conversation {
            let Some((message, annotations)) = store.find_annotated(&target).await? else {
                return Ok(Err(match scope {
                    Scope::OwnMessage => ContentError::NotAuthor,
                    _ => ContentError::NoSuchMessage,
                }));
            };
            let is_notice = message.amendment().is_some_and(|it| it.timer_seconds().is_some());
            if is_notice && kind == AmendmentKind::DeleteForEveryone {
                return Ok(Err(ContentError::TimerNotice));
            }
            if annotations.is_deleted && kind != AmendmentKind::DeleteForMe {
                return Ok(Err(ContentError::NoSuchMessage));
            }
            let is_text = message.body.text().is_some()
                && message.amendment().is_none()
                && message.body.custom().is_none();
            if kind == AmendmentKind::Edit && !is_text {
                return Ok(Err(ContentError::NotEditable));
            }
            amendment.conversation = message.conversation;
        }
        let known = store.amendments(&amendment.conversation, &target).await?;
        amendment.version =
            known.next_version(kind, self.messenger.user(), self.messenger.server_time_ms());
        amendment.user = target.from_user;
        amendment.ids = target.message_id.to_vec();
        Ok(Ok(()))
    }

    /// Returns the recipient and the body.
    fn address(&self, mut amendment: Amendment, text: &str) -> (Vec<u8>, MessageBody) {
        let to_user = if amendment.kind().rules().is_private {
            self.messenger.user().to_vec()
        } else {
            std::mem::take(&mut amendment.conversation)
        };
        let extras = Extras { amendment: Some(amendment), ..<_>::default() };
        (to_user, MessageBody::Data(extras.pack(text)))
    }

    /// Returns the deletions for a whole conversation. They name each message, so no clock is
    /// involved, and messages that this device has not seen stay.
    async fn delete_all<R: Rows>(
        &self,
        store: &Store<'_, R>,
        user: &[u8],
    ) -> Result<Vec<(Vec<u8>, MessageBody)>, R::Error> {
        let mut deletions = Vec::new();
        let mut before = None;
        loop {
            let mut page = store.page(user, before, DELETED_IDS_MAX).await?;
            while let Some(first) = page.messages.first() {
                let mut amendment = Amendment::new(AmendmentKind::DeleteForMe, &[]);
                amendment.conversation = user.to_vec();
                amendment.user = first.key.from_user.clone();
                for message in page.messages.extract_if(.., |it| it.key.from_user == amendment.user)
                {
                    amendment.ids.extend_from_slice(&message.key.message_id);
                }
                deletions.push(self.address(amendment, DELETION_TEXT));
            }
            before = page.before;
            if before.is_none() {
                return Ok(deletions);
            }
        }
    }
}
