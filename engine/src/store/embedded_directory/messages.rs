//! Stores the messages of an embedded directory, and serves the notices of their deadlines.

use bytes::Bytes;

use super::EmbeddedDirectory;
use crate::{
    command::{
        AccessPolicy, Command, CommandStatus, DeadlineData, Enqueue, EnqueueFromUser,
        EnqueueWithDeadline, MessageDeadline, Reply,
    },
    shard::TakeRequest,
    store::{
        StoreError,
        directory::{
            DirectoryError, MissedDeadline,
            backend::EnqueueResult,
            missed_deadline::{convert_value_error, missed_deadline},
        },
        refused_error,
    },
    value::{DEADLINE_NAMESPACE, ExpiredValue, ExpiryReceipt},
};

pub(super) async fn commit_message(
    directory: &EmbeddedDirectory,
    enqueue: Enqueue,
    is_from_user: bool,
    deadline: Option<Box<MessageDeadline>>,
) -> Result<EnqueueResult, DirectoryError> {
    let policy = AccessPolicy::Everybody;
    let command = match deadline {
        Some(deadline) => Command::EnqueueWithDeadline(EnqueueWithDeadline {
            deadline,
            memory_bytes_max: directory
                .with_committer(|committer| Ok(committer.memory_limit.value_bytes_max()))?,
            default_policy: is_from_user.then_some(policy),
            device_list_version: None,
            enqueue,
        }),
        None if is_from_user => {
            Command::EnqueueFromUser(EnqueueFromUser::new(policy, None, enqueue))
        }
        None => Command::Enqueue(enqueue),
    };
    let enqueued = match directory.submit(vec![command]).await? {
        Reply::Enqueued(enqueued) => enqueued,
        Reply::NotAllowed => return Ok(EnqueueResult::NotAllowed),
        Reply::Value(_) => return Err(DirectoryError::TooManyDeadlines),
        reply => return Err(refused_error(&reply).into()),
    };
    let full = enqueued.stored.iter().filter(|it| it.status == CommandStatus::MailboxFull);
    let full_mailboxes = full.map(|mailbox| mailbox.device).collect();
    let expires_at_ms = enqueued.expires_at_ms;
    match enqueued.status {
        CommandStatus::Ok => Ok(EnqueueResult::Stored { full_mailboxes, expires_at_ms }),
        CommandStatus::Duplicate => Ok(EnqueueResult::Repeat),
        CommandStatus::MailboxFull => Ok(EnqueueResult::MailboxFull),
        CommandStatus::Invalid => Ok(EnqueueResult::UnknownDevice),
        status => Err(StoreError::Refused { status }.into()),
    }
}

pub(super) async fn take_notices(
    directory: &EmbeddedDirectory,
    request: TakeRequest,
) -> Result<Vec<MissedDeadline>, DirectoryError> {
    let taken = directory.expiries.take(request, directory.style).await;
    Ok(taken.map_err(convert_value_error)?.iter().filter_map(read_notice).collect())
}

/// Returns `None` for a value that a program of an earlier release has put into the namespace.
fn read_notice(notice: &ExpiredValue) -> Option<MissedDeadline> {
    let recipient = Bytes::copy_from_slice(notice.user()?);
    let data = DeadlineData::decode(notice.value())?;
    Some(missed_deadline(recipient, data, notice.expired_at_ms(), notice.receipt()))
}

pub(super) async fn ack_notices(
    directory: &EmbeddedDirectory,
    receipts: Vec<ExpiryReceipt>,
) -> Result<(), DirectoryError> {
    let acked = directory.expiries.ack(DEADLINE_NAMESPACE.into(), receipts, directory.style);
    acked.await.map_err(convert_value_error)
}
