//! Accidents of devices, as in the simulation of accounts, but with the real servers and databases.
//! Each accident has a new writer and a new reader. In the end, the reader's device must show all
//! texts, and the writer must see them as delivered.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use switchboard_messenger::{MessageState, Messenger};
use switchboard_sdk::Client;
use tokio::time::sleep;

use super::accident_run::{AccidentRun, data_dir};
use super::logins::DeviceLogins;
use crate::limits::{ACCIDENT_PAUSE, DRAIN_TIMEOUT, POLL_INTERVAL};
use crate::plan::SeedPlan;
use crate::results::{Guarantee, SeedJournal};

/// What happens to the reader's first device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accident {
    RestoredFromBackup,
    UsedTwice,
    MailboxPurged,
    Reinstalled,
    StolenAndRemoved,
    RemovedByBackEnd,
    Erased,
    Impersonated,
    MailboxFull,
    MessageExpired,
    ClockAhead,
    ClockBehind,
}

const QUICK_ACCIDENTS: [Accident; 8] = [
    Accident::RestoredFromBackup,
    Accident::UsedTwice,
    Accident::MailboxPurged,
    Accident::Reinstalled,
    Accident::StolenAndRemoved,
    Accident::RemovedByBackEnd,
    Accident::Erased,
    Accident::Impersonated,
];
/// `--short` leaves these out.
const SLOW_ACCIDENTS: [Accident; 4] =
    [Accident::MailboxFull, Accident::MessageExpired, Accident::ClockAhead, Accident::ClockBehind];

/// Runs one accident after the other until `is_ending` is set, and each kind at least once. Faults
/// may delay an accident for any time, so its timeout begins when they have ended.
pub(crate) async fn check_accidents(
    client: &Client,
    plan: &SeedPlan,
    logins: &DeviceLogins,
    journal: &SeedJournal,
    is_ending: &AtomicBool,
) -> Result<()> {
    let is_ending = || is_ending.load(Ordering::Relaxed);
    let slow: &[_] = if plan.is_short { &[] } else { &SLOW_ACCIDENTS };
    let accidents = [&QUICK_ACCIDENTS[..], slow].concat();
    for (number, &accident) in accidents.iter().cycle().enumerate() {
        let is_repeated = number >= accidents.len();
        if is_repeated && is_ending() {
            break;
        }
        let mut run = AccidentRun::new(client, logins, &number.to_string());
        let timeout = async {
            while !is_ending() {
                sleep(POLL_INTERVAL).await;
            }
            sleep(DRAIN_TIMEOUT).await;
        };
        let is_kept = tokio::select! {
            result = run.run(accident, &plan.binary) => result?,
            () = timeout => false,
        };
        journal.check(Guarantee::TicksAreTrue, is_kept, || {
            format!("{} ({accident:?}) fails at this step: {}", run.reader, run.awaited)
        });
        if !is_kept {
            eprint!("the last updates of its devices:\n{}", run.describe_last_updates());
            break;
        }
        if is_repeated {
            sleep(ACCIDENT_PAUSE).await;
        }
    }
    Ok(())
}

impl AccidentRun<'_> {
    /// Returns false if a removed device or an impostor has read a message.
    async fn run(&mut self, accident: Accident, binary: &Path) -> Result<bool> {
        let server = match accident {
            Accident::MessageExpired => Some(self.use_server_with_short_ttl(binary).await?),
            _ => None,
        };
        let (mut writer, first) = self.begin().await?;
        let mut excluded = None;
        let (current, expected): (_, &[&str]) = match accident {
            Accident::RestoredFromBackup | Accident::UsedTwice => {
                first.shutdown().await;
                copy_database(&self.reader)?;
                let is_restored = matches!(accident, Accident::RestoredFromBackup);
                let [other, last] = if is_restored { ["first", "copy"] } else { ["copy", "first"] };
                let other = self.start(&self.reader, 1, other).await?.messenger;
                self.write(&writer, "between", MessageState::Delivered).await?;
                other.shutdown().await;
                self.write(&writer, "after", MessageState::Sent).await?;
                (
                    self.start(&self.reader, 1, last).await?.messenger,
                    &["before", "between", "after"],
                )
            }
            Accident::ClockAhead | Accident::ClockBehind => {
                first.shutdown().await;
                writer.shutdown().await;
                writer =
                    self.talk_with_wrong_clocks(binary, accident == Accident::ClockAhead).await?;
                (self.start(&self.reader, 1, "first").await?.messenger, &["before", "after"])
            }
            Accident::MailboxFull => {
                self.write_to_full_mailbox(&writer, &first).await?;
                (self.start(&self.reader, 1, "first").await?.messenger, &["before", "after"])
            }
            Accident::MailboxPurged | Accident::MessageExpired => {
                first.shutdown().await;
                self.write(&writer, "after", MessageState::Sent).await?;
                match &server {
                    Some(server) => self.wait_for_expiry(server).await?,
                    None => self.purge_first().await?,
                }
                (self.start(&self.reader, 1, "first").await?.messenger, &["before", "after"])
            }
            Accident::Reinstalled | Accident::Erased | Accident::Impersonated => {
                first.shutdown().await;
                self.write(&writer, "after", MessageState::Sent).await?;
                if accident == Accident::Impersonated {
                    excluded = Some(self.reset_account(3, &writer).await?);
                }
                let second = match accident {
                    Accident::Erased => self.erase_and_return(&writer).await?,
                    _ => self.reset_account(2, &writer).await?,
                };
                writer.confirm_key(&*self.reader).await?;
                (second, &["after"])
            }
            Accident::StolenAndRemoved | Accident::RemovedByBackEnd => {
                let second = self.link_second(&first).await?;
                if accident == Accident::RemovedByBackEnd {
                    first.shutdown().await;
                    self.remove_first_by_back_end(&second).await?;
                    excluded = Some(self.start(&self.reader, 1, "first").await?.messenger);
                } else {
                    second.remove_device(1).await?;
                    excluded = Some(first);
                }
                let is_removed = || async { Ok(!second.is_removing_devices().await?) };
                self.wait("the stolen device is removed", is_removed).await?;
                self.write(&writer, "after", MessageState::Delivered).await?;
                (second, &["before", "after"])
            }
        };
        self.finish(&writer, &current, expected).await?;
        self.awaited = "a stolen device or an impostor has read nothing new";
        let Some(excluded) = excluded else { return Ok(true) };
        let has_leaked = !excluded.search("after", 1).await?.is_empty();
        excluded.shutdown().await;
        Ok(!has_leaked)
    }

    /// Loses a message with the server: call it between a backup and [`Self::check_restore`].
    pub(crate) async fn write_after_backup(&mut self, writer: &Messenger) -> Result<()> {
        self.write(writer, "after", MessageState::Sent).await?;
        writer.shutdown().await;
        Ok(())
    }

    /// Starts both devices at the gateway of a restored server.
    pub(crate) async fn check_restore(&mut self, gateway: &str) -> Result<()> {
        self.other_gateway = Some(gateway.to_owned());
        let (writer, reader) = self.start_both().await?;
        self.finish(&writer, &reader, &["before", "after"]).await
    }
}

/// Copies the database of a device that has shut down, with SQLite's log if there is one.
fn copy_database(user: &str) -> Result<()> {
    let [from, to] = ["first", "copy"].map(|database| data_dir(user, database));
    std::fs::create_dir(&to)?;
    for file in ["messages.db", "messages.db-wal"] {
        if from.join(file).exists() {
            std::fs::copy(from.join(file), to.join(file))?;
        }
    }
    Ok(())
}
