//! Backs the cluster up under traffic, and restores the backup as a messenger on loopback.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use serde_json::json;
use switchboard_api::v1::ItemStatus;
use switchboard_harness::{ErrorOutput, dev_args};
use switchboard_sdk::{Client, ClientOptions};

use super::ServerFaultInjector;
use crate::clients::{AccidentRun, store_message, user_name};
use crate::limits::{RECOVERY_TIMEOUT, STOP_TIMEOUT};
use crate::results::Guarantee;

/// Holds all files of this fault, and is removed at its end.
const BACKUP_DIR: &str = "backup";
const BACKUP_FILE: &str = "backup/whole.sbb";
const RESTORED_DIR: &str = "backup/restored";
/// The mailboxes that are compared. No device empties them.
const MAILBOXES: usize = 3;
const MESSAGES_PER_MAILBOX: usize = 5;
const CONVERSATION_LINES: usize = 12;

impl ServerFaultInjector<'_> {
    pub(super) fn back_up_and_restore(&mut self) -> Result<String> {
        let number = self.random.random::<u32>();
        let users: [String; MAILBOXES] = std::array::from_fn(|it| format!("saved-{number}-{it}"));
        for user in users.iter().cycle().take(MAILBOXES * MESSAGES_PER_MAILBOX) {
            self.enqueue_one(&self.operator.client, user)?;
        }
        let mut accident =
            AccidentRun::new(&self.operator.client, self.logins, &format!("saved-{number}"));
        let (writer, reader) = self.run_in_time(accident.begin())?;
        self.operator.runtime.block_on(reader.shutdown());
        std::fs::create_dir(BACKUP_DIR)?;
        self.run_command(&format!("backup create {BACKUP_FILE}"))?;
        let saved = users.iter().map(|user| self.run_command(&peek_command(user)));
        let saved = saved.collect::<Result<Vec<_>>>()?;
        // The backup lacks this message, but the restored cluster must not use its seq again.
        let last_seq = self.enqueue_one(&self.operator.client, &users[0])?;
        self.run_in_time(accident.write_after_backup(&writer))?;

        self.run_offline(&format!("backup verify {BACKUP_FILE}"))?;
        let bytes = self.check_damaged_copies()?;
        self.run_offline(&format!("backup restore {BACKUP_FILE} --data {RESTORED_DIR}"))?;
        self.check_restored(&users, &saved, last_seq, accident)?;
        std::fs::remove_dir_all(BACKUP_DIR)?;
        Ok(format!("a backup of {bytes} bytes is made and restored"))
    }

    fn run_in_time<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        let step = async { tokio::time::timeout(RECOVERY_TIMEOUT, step).await };
        self.operator.runtime.block_on(step).context("devices that encrypt make no progress")?
    }

    /// Runs a command that does not call the cluster under test.
    fn run_offline(&self, arguments: &str) -> Result<String> {
        self.servers.run(arguments)
    }

    /// Stores a message for a user, and returns its seq.
    fn enqueue_one(&self, client: &Client, user: &str) -> Result<u64> {
        let message = store_message(user);
        self.operator.repeat("store a message", async |_| {
            let result = client.enqueue(vec![message.clone()]).await?.pop().context("no result")?;
            let is_stored = matches!(result.status(), ItemStatus::Ok | ItemStatus::Duplicate);
            ensure!(is_stored, "the status is {:?}", result.status());
            Ok(result.stored.first().context("no device has the message")?.seq)
        })
    }

    /// Returns the size of the backup.
    fn check_damaged_copies(&self) -> Result<usize> {
        let whole = std::fs::read(BACKUP_FILE)?;
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for (damage, bytes) in [("cut", &whole[..whole.len() * 2 / 3]), ("flipped", &flipped)] {
            let file = format!("{BACKUP_DIR}/{damage}.sbb");
            std::fs::write(&file, bytes)?;
            let verified = self.run_offline(&format!("backup verify {file}"));
            let has_offset = verified.as_ref().is_err_and(|it| it.to_string().contains("at byte"));
            self.journal.check(Guarantee::CorruptionDetected, has_offset, || {
                format!("`backup verify` names no offset in a {damage} backup: {verified:?}")
            });
        }
        Ok(whole.len())
    }

    /// `saved` are the mailboxes of `users` at the backup. `last_seq` is the highest seq that the
    /// old cluster has given to the first user.
    fn check_restored(
        &self,
        users: &[String],
        saved: &[String],
        last_seq: u64,
        mut accident: AccidentRun<'_>,
    ) -> Result<()> {
        let binary = self.servers.binary();
        let binary = binary.with_errors(ErrorOutput::File(self.servers.logs.path("restored")));
        let dev = binary.start_ready(dev_args(Path::new(RESTORED_DIR)));
        let mut dev = dev.context("the restored messenger does not start")?;
        let store = dev.address("store-grpc")?.to_string();
        let gateway = dev.address("gateway-tcp")?.to_string();

        for (user, saved) in users.iter().zip(saved) {
            let restored = self.run_offline(&format!("{} --store {store}", peek_command(user)))?;
            self.journal.check(Guarantee::Backups, restored == *saved, || {
                format!("the mailbox of {user} was {saved}, but is restored as {restored}")
            });
        }
        let client = {
            let _runtime = self.operator.runtime.enter();
            Client::connect(&[store], ClientOptions::default())?
        };
        let seq = self.enqueue_one(&client, &users[0])?;
        self.journal.check(Guarantee::Backups, seq > last_seq, || {
            format!("the seq {seq} after a restore is not above the earlier {last_seq}")
        });
        let replay = self.replay_conversation(&gateway);
        self.journal.check(Guarantee::Backups, replay.is_ok(), || {
            format!("a conversation fails after a restore: {replay:?}")
        });
        let repair = self.run_in_time(accident.check_restore(&gateway));
        self.journal.check(Guarantee::TicksAreTrue, repair.is_ok(), || {
            format!("after a restore, this step fails: {}: {repair:?}", accident.awaited)
        });
        let status = dev.child().terminate(STOP_TIMEOUT)?;
        ensure!(status.success(), "the restored messenger did not stop cleanly ({status})");
        Ok(())
    }

    /// Lets two users of the traffic write to each other. The backup has their old sessions.
    fn replay_conversation(&self, gateway: &str) -> Result<String> {
        let line = |n: usize| {
            let from = user_name(n % 2);
            let to = user_name(1 - n % 2);
            let text = format!("line {n}");
            json!({"conversation": "1", "n": n, "at": n, "from": from, "to": to, "text": text})
        };
        let lines: Vec<_> = (0..CONVERSATION_LINES).map(|n| line(n).to_string()).collect();
        let file = format!("{BACKUP_DIR}/conversation.jsonl");
        std::fs::write(&file, lines.join("\n"))?;
        self.run_offline(&format!("bench replay {file} --gateway {gateway} --offline-mean 0.5"))
    }
}

fn peek_command(user: &str) -> String {
    format!("mailbox peek {user} --messages 100 --bodies --output json")
}
