//! The task that uploads the queued files, one after the other, while the device is connected.

use std::{fs, io, pin::pin};

use switchboard_core::{MessageDetails, runtime::NewUpload};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
};

use super::{decode_path, version_of};
use crate::{
    database::FileDescription,
    error::{ConversationError, MessengerError},
    messenger::{Messenger, files::FileSource},
    update::{QueuedFile, Update},
};

/// See the module documentation.
pub(crate) struct FileSender {
    /// This handle does not keep the messenger running.
    messenger: Messenger,
    is_online: watch::Receiver<bool>,
    updates: mpsc::Sender<Update>,
    /// Dropped after the database.
    stop: watch::Receiver<()>,
}

impl FileSender {
    pub(crate) fn new(messenger: &Messenger, updates: mpsc::Sender<Update>) -> Self {
        Self {
            messenger: Messenger { stop: watch::Sender::new(()), ..messenger.clone() },
            is_online: messenger.file_queue.is_online.subscribe(),
            updates,
            stop: messenger.stop.subscribe(),
        }
    }

    /// Runs until the messenger is shut down, or until the application has dropped its handles.
    pub(crate) async fn run(mut self) {
        loop {
            let result = match self.send_next().await {
                Ok(true) => continue,
                Ok(false) => self.wait_for_change().await,
                Err(MessengerError::Closed) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot use the queue of files");
                    self.wait_for_change().await
                }
            };
            if result.is_err() {
                return;
            }
        }
    }

    /// Cancel safe.
    async fn wait_for_change(&mut self) -> Result<(), MessengerError> {
        tokio::select! {
            biased;
            _ = self.stop.changed() => Err(MessengerError::Closed),
            () = self.messenger.calls.closed() => Err(MessengerError::Closed),
            _ = self.is_online.changed() => Ok(()),
        }
    }

    /// Returns false if there is nothing to do.
    async fn send_next(&mut self) -> Result<bool, MessengerError> {
        if !*self.is_online.borrow_and_update() {
            return Ok(false);
        }
        let messenger = self.messenger.clone();
        let queued = messenger.read_database(|database| database.queued_files()).await?;
        let Some((id, description)) = queued.into_iter().find(|(_, it)| it.failure.is_none())
        else {
            return Ok(false);
        };
        let mut upload = pin!(upload(&messenger, id, description.clone()));
        let result = loop {
            tokio::select! {
                result = &mut upload => break result,
                changed = self.wait_for_change() => changed?,
            }
            if messenger.queued_files().await?.iter().all(|it| it.message_id != id) {
                return messenger.cancel_upload(id).await.map(|()| true);
            }
        };
        match result {
            Ok(()) => messenger.read_database(move |it| it.remove_queued_file(id)).await?,
            Err(ConversationError::Messenger(error)) => return Err(error),
            Err(error) => self.fail(id, description, error.to_string()).await?,
        }
        Ok(true)
    }

    async fn fail(
        &mut self,
        id: [u8; 16],
        description: FileDescription,
        reason: String,
    ) -> Result<(), MessengerError> {
        self.messenger.cancel_upload(id).await?;
        let failure = Some(reason);
        let failed = QueuedFile { failure: failure.clone(), ..QueuedFile::new(id, description, 0) };
        self.messenger.read_database(move |it| it.set_file_failure(id, failure)).await?;
        tokio::select! {
            _ = self.updates.send(Update::FileFailed(failed)) => Ok(()),
            _ = self.stop.changed() => Err(MessengerError::Closed),
        }
    }
}

async fn upload(
    messenger: &Messenger,
    id: [u8; 16],
    description: FileDescription,
) -> Result<(), ConversationError> {
    // The last process may have ended after it had written the message.
    if messenger.sent_message(id).await?.is_some() {
        return Ok(());
    }
    let copy = messenger.read_database(move |database| database.queued_content(id)).await?;
    let stored = description.clone();
    let source =
        spawn_blocking(move || open_source(&stored, copy)).await.map_err(io::Error::from)??;
    let FileDescription { to_user, file, caption, details, timer_seconds, .. } = description;
    let details = MessageDetails::from_json(&details).ok();
    let new = NewUpload {
        to_user,
        file,
        caption,
        details,
        digest: source.resume_digest(),
        timer_seconds,
    };
    let mut on_progress = |done, _| *messenger.file_queue.progress.lock() = (id, done);
    messenger.upload_source(id, new, &source, &mut on_progress).await.map(drop)
}

/// Blocks.
fn open_source(
    description: &FileDescription,
    copy: Option<Vec<u8>>,
) -> Result<FileSource, ConversationError> {
    let FileDescription { file, as_file, path, version, .. } = description;
    if !file.reference.is_empty() {
        return Ok(FileSource::from_attachment(file));
    }
    if path.is_empty() {
        let damaged = io::Error::other("its copy in the database is damaged");
        return FileSource::from_bytes(copy.ok_or(damaged)?, file, *as_file);
    }
    let path = decode_path(path);
    let source = FileSource::open(&path, file, *as_file)?;
    let is_same = version_of(&fs::metadata(path)?)? == *version;
    is_same.then_some(source).ok_or(ConversationError::FileChanged)
}
