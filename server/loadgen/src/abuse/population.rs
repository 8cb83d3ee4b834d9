//! The users of a run. Their names are new in each run, so their budgets are full.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use switchboard_api::device::v1::Hello;

use crate::load::device::MessageId;
use crate::{LoadError, LoginTokens};

pub(super) struct Population {
    pub(super) gateways: Vec<String>,
    pub(super) tokens: LoginTokens,
    pub(super) run_id: u64,
    pub(super) accounts: usize,
    pub(super) victims: usize,
    /// Of all messages. None expires during the run.
    pub(super) ttl: Duration,
}

impl Population {
    pub(super) fn account(&self, number: usize) -> Bytes {
        format!("loud-{:08x}-{number}", self.run_id as u32).into()
    }

    pub(super) fn victim(&self, number: usize) -> Bytes {
        format!("victim-{:08x}-{}", self.run_id as u32, number % self.victims).into()
    }

    pub(super) fn friend(&self, number: usize) -> Bytes {
        format!("friend-{:08x}-{number}", self.run_id as u32).into()
    }

    pub(super) fn gateway(&self, number: usize) -> &str {
        &self.gateways[number % self.gateways.len()]
    }

    pub(super) fn hello(&self, user: Bytes, device: u32) -> Result<Hello, LoadError> {
        Ok(Hello { token: self.tokens.token(&user)?, user, device, ..Hello::default() })
    }

    pub(super) fn login_error(&self, device: usize, source: io::Error) -> LoadError {
        LoadError::Login { device, gateway: self.gateway(device).to_owned(), source }
    }
}

/// The number stands first, because an id that ends in zeros is always traced.
pub(super) fn join_id(number: u64, series: u64) -> MessageId {
    (u128::from(number) << 64 | u128::from(series)).to_be_bytes()
}

/// Returns the number and the series.
pub(super) fn split_id(id: &[u8]) -> Option<(u64, u64)> {
    let id = u128::from_be_bytes(id.try_into().ok()?);
    Some(((id >> 64) as u64, id as u64))
}
