//! The steps of an accident: what its writer, its reader and their back end do.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use switchboard_api::v1::{ItemStatus, unregister_request};
use switchboard_device::{Device, DeviceOptions};
use switchboard_messenger::{DatabaseKey, MessageState, Messenger, MessengerEvent, Update};
use switchboard_sdk::Client;
use tokio::sync::watch;
use tokio::time::sleep;

use super::first_device;
use super::logins::{DeviceLogins, unix_ms};
use crate::limits::{ACCIDENT_UPDATES_MAX, POLL_INTERVAL};

pub(crate) struct AccidentRun<'a> {
    pub(super) client: &'a Client,
    pub(super) logins: &'a DeviceLogins,
    pub(super) writer: String,
    pub(super) reader: String,
    key: DatabaseKey,
    /// The address that devices use in place of the gateways of the seed.
    pub(super) other_gateway: Option<String>,
    /// The current step, for the report of a violation.
    pub(crate) awaited: &'static str,
    /// The last updates of the devices, oldest first. They are printed after a violation.
    last_updates: Arc<Mutex<VecDeque<String>>>,
    /// The state in which the writer must see all texts in the end.
    pub(super) final_state: MessageState,
}

/// A running device, and its link code once it has one.
pub(super) struct App {
    pub(super) messenger: Messenger,
    link_code: watch::Receiver<Option<String>>,
}

impl<'a> AccidentRun<'a> {
    pub(crate) fn new(client: &'a Client, logins: &'a DeviceLogins, name: &str) -> Self {
        let writer = format!("writer-{name}");
        let reader = format!("reader-{name}");
        let key = DatabaseKey::create();
        Self {
            client,
            logins,
            writer,
            reader,
            key,
            other_gateway: None,
            awaited: "",
            last_updates: Arc::default(),
            final_state: MessageState::Delivered,
        }
    }

    /// Returns the first devices of the writer and the reader.
    pub(super) async fn start_both(&self) -> Result<(Messenger, Messenger)> {
        let writer = self.start(&self.writer, 1, "first").await?.messenger;
        Ok((writer, self.start(&self.reader, 1, "first").await?.messenger))
    }

    /// Like [`Self::start_both`], and delivers the text `before`.
    pub(crate) async fn begin(&mut self) -> Result<(Messenger, Messenger)> {
        let (writer, first) = self.start_both().await?;
        self.wait("the first device is linked", || async { Ok(first.is_linked().await?) }).await?;
        self.write(&writer, "before", MessageState::Delivered).await?;
        Ok((writer, first))
    }

    pub(super) async fn finish(
        &mut self,
        writer: &Messenger,
        current: &Messenger,
        expected: &[&str],
    ) -> Result<()> {
        self.wait_for_texts(current, expected).await?;
        let reader = self.reader.clone();
        let final_state = self.final_state;
        let are_delivered = || async {
            let messages = writer.page(&*reader, None, 10).await?.messages;
            Ok(messages.iter().all(|message| message.state == final_state))
        };
        self.wait("the writer sees all texts as delivered", are_delivered).await?;
        writer.shutdown().await;
        current.shutdown().await;
        Ok(())
    }

    /// Returns the new device of the reader.
    pub(super) async fn reset_account(
        &mut self,
        number: u16,
        writer: &Messenger,
    ) -> Result<Messenger> {
        let (new, _) = self.install(number).await?;
        new.reset_account().await?;
        self.wait_for_new_key(number, writer).await?;
        let is_done =
            || async { Ok(!new.is_resetting().await? && !new.is_removing_devices().await?) };
        self.wait("the reset has removed the other devices", is_done).await?;
        Ok(new)
    }

    /// Erases the reader, and returns the first device of a new account with the same name.
    pub(super) async fn erase_and_return(&mut self, writer: &Messenger) -> Result<Messenger> {
        let client = self.client;
        let user = first_device(&self.reader).user;
        let erase = || async {
            let results = client.erase(vec![user.clone()]).await.unwrap_or_default();
            Ok(results.iter().any(|it| it.status() == ItemStatus::Ok))
        };
        self.wait("the reader is erased", erase).await?;
        // These tokens have whole seconds, so a back end issues the next one a second after a revocation.
        sleep(std::time::Duration::from_secs(1)).await;
        let new = self.start(&self.reader, 2, "2").await?.messenger;
        self.wait_for_new_key(2, writer).await?;
        Ok(new)
    }

    async fn wait_for_new_key(&mut self, number: u16, writer: &Messenger) -> Result<()> {
        let reader = self.reader.clone();
        let has_new_key = || async {
            writer.safety_number(&*reader).await?;
            Ok(writer.devices(&*reader).await? == [number]
                && writer.has_changed_key(&*reader).await?)
        };
        self.wait("the writer sees the new key", has_new_key).await
    }

    /// Removes the reader's first device, until the second one has taken it out of the signed list.
    pub(super) async fn remove_first_by_back_end(&mut self, second: &Messenger) -> Result<()> {
        let client = self.client;
        let device = first_device(&self.reader);
        let remove = || async {
            let item = unregister_request::Item { device: Some(device.clone()) };
            if client.revoke(vec![device.clone()]).await.is_ok()
                && client.unregister(vec![item]).await.is_ok()
            {
                second.unlinked_devices().await?;
            }
            Ok(second.is_only_device().await?)
        };
        self.wait("the removed device leaves the signed list", remove).await
    }

    pub(super) async fn start(&self, user: &str, number: u16, database: &str) -> Result<App> {
        let connection = match &self.other_gateway {
            Some(gateway) => {
                let gateways = vec![format!("tcp://{gateway}").parse()?];
                Device::start(DeviceOptions {
                    manual_ack: true,
                    ..DeviceOptions::new(user.to_owned(), number, gateways)
                })
            }
            None => self.logins.start_numbered(user, number, 0)?,
        };
        let dir = data_dir(user, database);
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("key"), self.key.to_bytes())?;
        let (messenger, mut updates) =
            Messenger::open(user, number, &dir.join("messages.db"), &self.key, connection).await?;
        let (code_sender, link_code) = watch::channel(None);
        let last_updates = self.last_updates.clone();
        let name = format!("{user}/{number}");
        tokio::spawn(async move {
            while let Some(update) = updates.recv().await {
                let mut last_updates = last_updates.lock();
                if last_updates.len() == ACCIDENT_UPDATES_MAX {
                    last_updates.pop_front();
                }
                last_updates.push_back(format!("{} {name}: {update:?}\n", unix_ms()));
                if let Update::Messenger(MessengerEvent::NotLinked { code, .. }) = update {
                    code_sender.send_replace(Some(code));
                }
            }
        });
        Ok(App { messenger, link_code })
    }

    /// Returns a line for each of the last updates of the devices, with its Unix time in ms.
    pub(super) fn describe_last_updates(&self) -> String {
        self.last_updates.lock().iter().map(String::as_str).collect()
    }

    /// Returns a new device of the reader, and its link code.
    async fn install(&mut self, number: u16) -> Result<(Messenger, String)> {
        let App { messenger, mut link_code } =
            self.start(&self.reader, number, &number.to_string()).await?;
        self.awaited = "the new device shows a link code";
        let code = link_code.wait_for(Option::is_some).await?.clone().unwrap_or_default();
        Ok((messenger, code))
    }

    /// Returns a second device of the reader, once it has the history.
    pub(super) async fn link_second(&mut self, first: &Messenger) -> Result<Messenger> {
        let (second, code) = self.install(2).await?;
        first.link(code).await?;
        self.wait_for_texts(&second, &["before"]).await?;
        Ok(second)
    }

    pub(super) async fn purge_first(&mut self) -> Result<()> {
        let client = self.client;
        let device = first_device(&self.reader);
        let purge = || async { Ok(client.purge(device.clone(), "accident").await.is_ok()) };
        self.wait("the mailbox is purged", purge).await
    }

    pub(super) async fn write(
        &mut self,
        writer: &Messenger,
        text: &str,
        state: MessageState,
    ) -> Result<()> {
        let id = writer.send(&*self.reader, text).await?;
        let has_state = || async {
            let message = writer.sent_message(id).await?;
            let refusal = message.as_ref().and_then(|it| it.refusal.as_ref());
            ensure!(refusal.is_none(), "the text `{text}` has failed: {refusal:?}");
            Ok(message.is_some_and(|it| it.state >= state))
        };
        self.wait("a text is sent or delivered", has_state).await
    }

    pub(super) async fn wait_for_texts(
        &mut self,
        reader: &Messenger,
        texts: &[&str],
    ) -> Result<()> {
        let writer = self.writer.clone();
        let has_texts = || async {
            let messages = reader.page(&*writer, None, 10).await?.messages;
            Ok(messages.iter().filter_map(|it| it.body.text()).eq(texts.iter().copied()))
        };
        self.wait("the reader shows each text once and in order", has_texts).await
    }

    pub(super) async fn wait<F: Future<Output = Result<bool>>>(
        &mut self,
        step: &'static str,
        is_done: impl Fn() -> F,
    ) -> Result<()> {
        self.awaited = step;
        while !is_done().await? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Holds a database and its key, as `switchboard device --data` expects them.
pub(super) fn data_dir(user: &str, database: &str) -> PathBuf {
    format!("{user}-{database}").into()
}
