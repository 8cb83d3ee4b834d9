//! A gateway takes a file only if every live gateway of every cell uses its storage.
//!
//! Equal settings prove nothing, because two machines can have different folders under one path. So
//! each gateway *signs in* to its storage: it creates the folder `gateways/ID/INCARNATION` there. A
//! gateway that finds these folders of all live gateways shares its storage with them. A gateway
//! signs in even if it is alone: after a crash, it still counts as live beside its replacement.
//!
//! No check can foresee a gateway that starts later. So the default folder takes no files, unless it
//! belongs to a service that no other machine can join.
//!
//! Rejected: fetching a file from the gateway that has it. The file would be lost with that machine.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_api::{
    NO_ADDRESS,
    v1::{GatewayInfo, register_request::Kind},
};
use switchboard_sdk::Lease;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{FileRequestError, FileService, STORAGE_CHECK_PAUSE, deletion::StorageOwner};
use crate::limits::STORAGE_CHECK_INTERVAL;

/// Gateways of release 0.8.0 do not sign in. An upgrade replaces them before it raises the format.
const FORMAT_SIGN_INS: u32 = 11;

/// How long a gateway may take to sign in. Meanwhile, devices repeat their requests.
const SIGN_IN_TIME_MAX: Duration = Duration::from_secs(3);

/// The id and the incarnation of a gateway.
type Incarnation = (u32, u64);

fn incarnation_of(gateway: &GatewayInfo) -> Incarnation {
    (gateway.gateway_id, gateway.incarnation)
}

fn sign_in_folder(gateway_id: u32) -> String {
    format!("gateways/{gateway_id}")
}

/// The gateways of applications have no address, and serve no files.
fn list_serving(gateways: &[GatewayInfo]) -> impl Iterator<Item = &GatewayInfo> {
    gateways.iter().filter(|gateway| gateway.address != NO_ADDRESS)
}

fn has_several(gateways: &[GatewayInfo]) -> bool {
    list_serving(gateways).nth(1).is_some()
}

/// What a gateway has found out about the storage of the others.
#[derive(Default)]
pub(super) struct SignIns {
    /// The last list of live gateways that had all signed in.
    complete: Mutex<Arc<Vec<GatewayInfo>>>,
    /// The last gateway that was missing, and since when.
    missing: Mutex<Option<(Incarnation, Instant)>>,
}

impl SignIns {
    /// Returns how long this gateway has been missing.
    fn note_missing(&self, gateway: Incarnation) -> Duration {
        let mut missing = self.missing.lock();
        missing.take_if(|(known, _)| *known != gateway);
        missing.get_or_insert_with(|| (gateway, Instant::now())).1.elapsed()
    }
}

impl FileService {
    /// Fails unless every gateway can fetch what this one stores.
    pub(super) async fn check_upload(&self) -> Result<(), FileRequestError> {
        // Without a quota, the device is told that it has no room.
        if self.records.quota_bytes == 0 {
            return Ok(());
        }
        if !self.takes_files {
            return Err(FileRequestError::NoStorage);
        }
        if self.expects_sign_ins() { self.check_sharing().await } else { Ok(()) }
    }

    /// Fails if a live gateway uses another storage.
    pub(super) async fn check_sharing(&self) -> Result<(), FileRequestError> {
        let gateways = self.records.client.watch_gateways(Kind::Gateway).borrow().clone();
        let complete = self.sign_ins.complete.lock().clone();
        if Arc::ptr_eq(&gateways, &complete) || !has_several(&gateways) {
            return Ok(());
        }
        let known: foldhash::HashSet<_> = complete.iter().map(incarnation_of).collect();
        let new: Vec<_> = list_serving(&gateways).map(incarnation_of).collect();
        for gateway in new.into_iter().filter(|it| !known.contains(it)) {
            let (gateway_id, incarnation) = gateway;
            let signed_in = self.chunks.list_folders(&sign_in_folder(gateway_id)).await?;
            if signed_in.contains(&incarnation.to_string()) {
                continue;
            }
            if self.sign_ins.note_missing(gateway) < SIGN_IN_TIME_MAX {
                return Err(FileRequestError::SharingUnknown);
            }
            return Err(FileRequestError::NotShared { gateway_id });
        }
        *self.sign_ins.complete.lock() = gateways;
        Ok(())
    }

    fn expects_sign_ins(&self) -> bool {
        let map = self.records.client.watch_shard_map();
        map.borrow().as_ref().is_none_or(|map| map.format_active >= FORMAT_SIGN_INS)
    }

    /// Signs in with each new incarnation, and repeats that regularly.
    pub(crate) async fn stay_signed_in(self: Arc<Self>, mut lease: watch::Receiver<Lease>) {
        if !self.takes_files {
            return;
        }
        let gateways = self.records.client.watch_gateways(Kind::Gateway);
        loop {
            let own = incarnation_to_sign_in(&lease.borrow());
            let mut pause = STORAGE_CHECK_INTERVAL;
            if let Some(own) = own
                && let Err(error) = self.sign_in(own).await
            {
                tracing::debug!(%error, "not signed in to the storage of files");
                // The failure harms only other gateways, which then refuse uploads.
                if has_several(&gateways.borrow()) {
                    self.note_failure(&error);
                }
                pause = STORAGE_CHECK_PAUSE;
            }
            let change = lease.wait_for(|lease| incarnation_to_sign_in(lease) != own);
            if let Ok(Err(_closed)) = timeout(pause, change).await {
                return;
            }
        }
    }

    async fn sign_in(&self, own: Incarnation) -> Result<(), FileRequestError> {
        let (gateway_id, incarnation) = own;
        let folder = sign_in_folder(gateway_id);
        self.chunks.create_folder(&format!("{folder}/{incarnation}")).await?;
        let mut earlier = self.chunks.list_folders(&folder).await?;
        earlier.retain(|name| name.parse().is_ok_and(|other: u64| other < incarnation));
        // A restored copy has the ids of its original, which may still run.
        if !earlier.is_empty() && self.find_owner().await? != StorageOwner::OtherCluster {
            for name in earlier {
                self.chunks.delete_folder(&format!("{folder}/{name}")).await?;
            }
        }
        Ok(())
    }
}

/// `None` if this gateway has not registered yet.
fn incarnation_to_sign_in(lease: &Lease) -> Option<Incarnation> {
    (lease.incarnation != 0).then_some((lease.gateway_id, lease.incarnation))
}
