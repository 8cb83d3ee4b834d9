//! What the devices of a loud account send.

use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;
use switchboard_api::device::v1::{
    KeyRequest, Ping, Read, Send, SendSignal, client_frame::Frame, key_request::Request,
};
use switchboard_api::limits::{
    BODY_BYTES_MAX, ONE_TIME_KEYS_MAX, READ_IDS_MAX, REPORT_REASON_BYTES_MAX, SIGNAL_BYTES_MAX,
};
use switchboard_api::v1::{self, Budget, change_access_request};

use super::{Population, join_id};
use crate::load::mix;

const SMALL_BODY_BYTES: usize = 16;
const KEY_BYTES: usize = 600;
const ENTRIES_PER_CHANGE: usize = 16;
static FILLER: [u8; BODY_BYTES_MAX] = [b'x'; BODY_BYTES_MAX];

/// Each activity has a device of its own, and so a rate of its own. The discriminant is its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum AbuseActivity {
    SmallToVictims = 1,
    LargeToVictims,
    SmallToInvented,
    LargeToInvented,
    // Fills the mailbox that `Reconnects` fetches at each login.
    LargeToSelf,
    Receipts,
    KeyClaims,
    OwnKeyClaims,
    KeyUploads,
    Removals,
    ListChanges,
    LookUps,
    Reports,
    Signals,
    Pings,
    Reconnects,
}

impl AbuseActivity {
    /// How many requests are written together.
    pub(super) fn batch(self) -> usize {
        match self {
            Self::Reconnects => 0,
            Self::Removals => 1,
            Self::LargeToVictims | Self::LargeToInvented | Self::LargeToSelf => 4,
            Self::KeyUploads | Self::Receipts | Self::Reports | Self::ListChanges => 4,
            Self::KeyClaims | Self::OwnKeyClaims | Self::LookUps => 4,
            Self::SmallToVictims | Self::SmallToInvented | Self::Signals | Self::Pings => 32,
        }
    }

    /// What one accepted request takes from a budget, at least.
    pub(super) fn amount(self, budget: Budget) -> usize {
        match (budget, self) {
            (Budget::Messages, _) => self.amount(Budget::MessageBytes).min(1),
            (Budget::MessageBytes, Self::SmallToVictims | Self::SmallToInvented) => {
                SMALL_BODY_BYTES
            }
            (
                Budget::MessageBytes,
                Self::LargeToVictims | Self::LargeToInvented | Self::LargeToSelf,
            ) => BODY_BYTES_MAX,
            (Budget::ReadReceipts, Self::Receipts) => READ_IDS_MAX,
            (Budget::KeyBytes, Self::KeyUploads) => ONE_TIME_KEYS_MAX * KEY_BYTES,
            (Budget::AccountChanges, Self::ListChanges) => ENTRIES_PER_CHANGE,
            (Budget::NewRecipients, Self::SmallToInvented | Self::LargeToInvented)
            | (Budget::KeyClaims, Self::KeyClaims)
            | (Budget::AccountChanges, Self::Removals)
            | (Budget::Reports, Self::Reports) => 1,
            _ => 0,
        }
    }

    /// The same arguments give the same frame, so a refused request can be repeated.
    pub(super) fn build_frame(self, users: &Population, account: usize, number: u64) -> Frame {
        let seed = mix(mix(users.run_id ^ ((account as u64) << 8 | self as u64)) ^ number);
        let id = |item: usize| Bytes::copy_from_slice(&join_id(number, seed ^ item as u64));
        let invented = |item: usize| Bytes::from(format!("invented-{:055x}", seed ^ item as u64));
        let victim = || users.victim(seed as usize);
        let ask = |request| {
            Frame::KeyRequest(KeyRequest {
                id: number,
                request: Some(request),
                ..Default::default()
            })
        };
        let send = |to_user, to_device| {
            let body = filler(self.amount(Budget::MessageBytes));
            let ttl_ms = users.ttl.as_millis() as u64;
            Frame::Send(Send {
                message_id: id(0),
                to_user,
                to_device,
                ttl_ms,
                body,
                ..Send::default()
            })
        };
        let claim = |user, devices| {
            ask(Request::Claim(v1::ClaimKeysRequest {
                claimer: None,
                request_id: id(0),
                user,
                devices,
            }))
        };
        match self {
            Self::SmallToVictims | Self::LargeToVictims => send(victim(), 0),
            Self::SmallToInvented | Self::LargeToInvented => send(invented(0), 0),
            Self::LargeToSelf => send(users.account(account), Self::Reconnects as u32),
            Self::Receipts => Frame::Read(Read {
                to_user: if number.is_multiple_of(2) { victim() } else { invented(0) },
                message_ids: (0..READ_IDS_MAX).map(id).collect(),
            }),
            Self::KeyClaims => claim(victim(), vec![1]),
            Self::OwnKeyClaims => {
                claim(users.account(account), (1..=Self::Reconnects as u32).collect())
            }
            Self::KeyUploads => ask(build_key_upload(id(0))),
            // Only a user with keys and a list can remove devices.
            Self::Removals if number == 0 => ask(build_key_upload(id(0))),
            Self::Removals => ask(Request::Remove(v1::RemoveDeviceRequest {
                device: Some(v1::DeviceRef {
                    user: Bytes::new(),
                    device: 100 + (number % 60_000) as u32,
                }),
                device_list: Some(build_device_list(number)),
                ..Default::default()
            })),
            Self::ListChanges => {
                let block = |user| v1::AccessEntry { user, blocked: Some(true), ..<_>::default() };
                let entries = (0..ENTRIES_PER_CHANGE).map(invented).map(block).collect();
                ask(Request::ChangeAccess(change_access_request::Item {
                    entries,
                    ..<_>::default()
                }))
            }
            Self::LookUps if number.is_multiple_of(2) => ask(Request::GetAccess(<_>::default())),
            Self::LookUps => ask(Request::Devices(v1::DevicesRequest { user: victim() })),
            Self::Reports => ask(Request::Report(v1::Report {
                id: id(0),
                reported_user: victim(),
                reason: "x".repeat(REPORT_REASON_BYTES_MAX),
                ..<_>::default()
            })),
            Self::Signals => {
                Frame::Signal(SendSignal { to_user: victim(), body: filler(SIGNAL_BYTES_MAX) })
            }
            Self::Pings | Self::Reconnects => Frame::Ping(Ping { nonce: number }),
        }
    }
}

pub(super) fn filler(bytes: usize) -> Bytes {
    Bytes::from_static(&FILLER[..bytes])
}

pub(super) fn build_key_upload(fallback_key: Bytes) -> Request {
    let one_time_keys = vec![filler(KEY_BYTES); ONE_TIME_KEYS_MAX];
    Request::Publish(v1::PublishKeysRequest {
        keys: Some(v1::DeviceKeys { one_time_keys, fallback_key }),
        device_list: Some(build_device_list(0)),
        ..<_>::default()
    })
}

fn build_device_list(previous_version: u64) -> v1::DeviceList {
    v1::DeviceList { version: previous_version + 1, signed: filler(KEY_BYTES), previous_version }
}
