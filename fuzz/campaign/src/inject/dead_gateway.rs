//! Lets the lease of a gateway end, and checks guarantee 11 with a device on this gateway.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use switchboard_api::v1::{SessionInfo, register_request::Kind};
use switchboard_harness::Signal;
use switchboard_sdk::Client;

use super::partition::links_between;
use super::{ServerFaultInjector, choose};
use crate::clients::locate_sessions;
use crate::limits::{HIDING_TIMEOUT, POLL_INTERVAL};
use crate::results::Guarantee;
use crate::testbed::{HostNetwork, TestHost};

/// Only a killed gateway leaves the release of its sessions to the store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GatewayLoss {
    Kill,
    Pause,
    CutOff,
}

impl ServerFaultInjector<'_> {
    pub(crate) fn end_gateway_lease(&mut self, network: &mut HostNetwork) -> Result<String> {
        let gateway = choose(&TestHost::GATEWAYS, self.random);
        let loss =
            choose(&[GatewayLoss::Kill, GatewayLoss::Pause, GatewayLoss::CutOff], self.random);
        let user = format!("witness-{}", self.random.random::<u32>());
        let (mut login, session) = self.operator.repeat("log a device in", async |client| {
            let login = self.logins.log_in_once(&user, gateway, &self.logins.mint(&user)?).await?;
            let sessions = locate_sessions(client, &user).await?;
            Ok((login, sessions.into_iter().next().context("the device has no session")?))
        })?;
        match loss {
            GatewayLoss::Kill => self.servers.kill(gateway)?,
            GatewayLoss::Pause => self.servers.process(gateway)?.signal(Signal::STOP)?,
            GatewayLoss::CutOff => {
                network.drop_packets(&links_between(&[gateway], &TestHost::STORES), 100)?
            }
        }
        self.operator.repeat("see a lease end", async |client| {
            ensure!(has_ended(client, &session).await?, "{gateway} still has its lease");
            Ok(())
        })?;
        let is_closed = loss != GatewayLoss::CutOff || login.has_closed();
        self.journal.check(Guarantee::DeadGatewayHidden, is_closed, || {
            format!("{gateway} still served a device after its lease had ended")
        });
        if !self.wait_until_hidden(&user)? {
            let text = format!("a look-up returns a session of {gateway}, whose lease has ended");
            self.journal.add_violation(Guarantee::DeadGatewayHidden, &text);
        }
        match loss {
            GatewayLoss::Kill => self.servers.start(gateway)?,
            GatewayLoss::Pause => self.servers.process(gateway)?.signal(Signal::CONT)?,
            GatewayLoss::CutOff => network.heal()?,
        }
        let how = match loss {
            GatewayLoss::Kill => "down after SIGKILL",
            GatewayLoss::Pause => "paused",
            GatewayLoss::CutOff => "cut off from the store",
        };
        Ok(format!("{gateway} is {how} until its lease ends"))
    }

    /// Returns false if a look-up that began after `HIDING_TIMEOUT` still finds a session.
    fn wait_until_hidden(&self, user: &str) -> Result<bool> {
        let ended = Instant::now();
        loop {
            let is_late = ended.elapsed() > HIDING_TIMEOUT;
            let locate = async |client: &Client| locate_sessions(client, user).await;
            let is_hidden = self.operator.repeat("look a user up", locate)?.is_empty();
            if is_hidden || is_late {
                return Ok(is_hidden);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Whether the incarnation that has claimed a session has ended.
async fn has_ended(client: &Client, session: &SessionInfo) -> Result<bool> {
    let gateways = client.list_gateways(Kind::Gateway, true).await?;
    let gateway = gateways.iter().find(|gateway| gateway.gateway_id == session.gateway_id);
    Ok(gateway.is_some_and(|gateway| !gateway.live || gateway.incarnation > session.incarnation))
}
