//! Checks guarantee 10 with devices that log in twice, and with revoked tokens.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchboard_api::v1::{FetchRequest, ItemStatus};
use switchboard_sdk::Client;

use super::logins::{DeviceLogins, TokenRefused, unix_ms};
use super::{first_device, locate_sessions, store_message};
use crate::results::{Guarantee, SeedJournal};
use crate::testbed::TestHost;

/// How long a replaced connection gets to receive and acknowledge a message.
const REPLACED_WAIT: Duration = Duration::from_secs(2);

/// Makes the checks with a new user. A step that gets no answer ends them without a result.
pub(crate) async fn check_sessions(
    client: &Client,
    logins: &DeviceLogins,
    journal: &SeedJournal,
    number: u64,
) -> Result<()> {
    let user = format!("twin-{number}");
    let token = logins.mint(&user)?;
    let minted_by_ms = unix_ms();
    // The two lowest bits of the number go through all pairs of gateways.
    let [one, other] = [number & 1, number >> 1 & 1].map(|it| TestHost::GATEWAYS[it as usize]);
    let mut first = logins.log_in_once(&user, one, &token).await?;
    let second = logins.log_in_once(&user, other, &token).await?;

    let sessions = locate_sessions(client, &user).await?;
    let epochs: Vec<u64> = sessions.iter().map(|session| session.epoch).collect();
    let is_newest = epochs.len() <= 1 && epochs.iter().all(|epoch| *epoch >= second.epoch);
    journal.check(Guarantee::OneConnection, second.epoch > first.epoch && is_newest, || {
        let first = first.epoch;
        let second = second.epoch;
        format!(
            "{user} logged in with the epochs {first} and {second}, and has sessions {epochs:?}"
        )
    });

    let stored = client.enqueue(vec![store_message(&user)]).await?.pop().context("no result")?;
    ensure!(matches!(stored.status(), ItemStatus::Ok | ItemStatus::Duplicate), "not stored");
    if !first.acknowledge_until_closed(REPLACED_WAIT).await {
        journal.count("replaced connections that stayed open for 2 s, fenced", 1);
    }
    let fetch = FetchRequest { device: Some(first_device(&user)), ..Default::default() };
    if client.fetch(fetch).await?.messages.is_empty() {
        let text = format!("a message to {user} is gone, which only a replaced login acknowledged");
        journal.add_violation(Guarantee::OneConnection, &text);
    }

    let revoked = client.revoke(vec![first_device(&user)]).await?.pop().context("no result")?;
    ensure!(revoked.status() == ItemStatus::Ok, "not revoked");
    // Log time may run late, and a revocation covers only the tokens up to its log time.
    ensure!(revoked.revoked_at_ms >= minted_by_ms, "the token is newer than the revocation");
    let is_refused = match logins.log_in_once(&user, one, &token).await {
        Ok(_) => false,
        Err(error) if error.is::<TokenRefused>() => true,
        Err(error) => return Err(error),
    };
    journal.check(Guarantee::OneConnection, is_refused, || {
        format!("{user} logged in at {one} with a revoked token")
    });
    Ok(())
}
