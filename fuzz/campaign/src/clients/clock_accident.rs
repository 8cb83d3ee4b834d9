//! The steps of an accident with wrong clocks. libfaketime changes the clock of a whole process, so
//! the devices run as `switchboard device` for a while.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use switchboard_harness::ChildProcess;
use switchboard_messenger::{MessageState, Messenger};
use tokio::time::sleep;

use super::accident_run::{AccidentRun, data_dir};
use crate::limits::{POLL_INTERVAL, WRONG_CLOCK_DAYS};
use crate::testbed::{TestHost, find_libfaketime, isolated_binary};

impl AccidentRun<'_> {
    /// The writer writes `after` with a wrong clock, and the text is purged. The reader, whose clock
    /// is wrong in the other direction, has to get it again. Both must be shut down before. Returns
    /// the writer, with the right clock.
    pub(super) async fn talk_with_wrong_clocks(
        &mut self,
        binary: &Path,
        is_reader_ahead: bool,
    ) -> Result<Messenger> {
        let days = if is_reader_ahead { WRONG_CLOCK_DAYS } else { -WRONG_CLOCK_DAYS };
        let reader = self.reader.clone();
        self.awaited = "a device with a wrong clock writes";
        // If a fault makes the command fail, the text stays in the database and is sent later.
        let mut send =
            self.spawn_device(binary, &self.writer, -days, &["send", &reader, "after"])?;
        while send.is_running() {
            sleep(POLL_INTERVAL).await;
        }
        let writer = self.start(&self.writer, 1, "first").await?.messenger;
        ensure!(!writer.search("after", 1).await?.is_empty(), "`device send` has stored no text");
        let has_state = |state| {
            let page = writer.page(&*reader, None, 10);
            async move { Ok(page.await?.messages.iter().all(|it| it.state >= state)) }
        };
        self.wait("the text is sent", || has_state(MessageState::Sent)).await?;
        self.purge_first().await?;

        self.awaited = "a device with a wrong clock reads a lost text";
        self.final_state = MessageState::Read;
        let mut recv = None;
        while !has_state(MessageState::Read).await? {
            // The command ends if its first login fails, or when its token has expired.
            if !recv.as_mut().is_some_and(ChildProcess::is_running) {
                recv = Some(self.spawn_device(binary, &reader, days, &["recv", "--follow"])?);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(writer)
    }

    fn spawn_device(
        &self,
        binary: &Path,
        user: &str,
        days_ahead: i64,
        arguments: &[&str],
    ) -> Result<ChildProcess> {
        let token = self.logins.mint(user)?;
        let mut command =
            isolated_binary(binary).command(["device", "--as", user, "--token", &token]);
        command
            .env("LD_PRELOAD", find_libfaketime()?)
            .env("FAKETIME", format!("{days_ahead:+}d"))
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        for [(_, tcp), ..] in TestHost::GATEWAYS.map(TestHost::device_listeners) {
            command.args(["--gateway", &tcp]);
        }
        command.arg("--data").arg(data_dir(user, "first")).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(ChildProcess::spawn(&mut command)?)
    }
}
