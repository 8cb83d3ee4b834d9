//! The records of files, and the quota. A record is a value that holds the file's size in decimal.
//!
//! A user's used quota is the sum of the user's records, so expiry frees quota without a counter.
//! An upload first writes a *reservation*, `?SIZE`, and then sums all records. So of two concurrent
//! uploads, at least one counts the other. If the quota suffices, the file is *admitted*: its
//! record loses the `?`.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use switchboard_api::{
    device::v1::file_response::Outcome,
    v1::{ScanValuesRequest, StoredValue, ValueRef, ValueWrite, value_write::Operation},
};
use switchboard_sdk::Client;

use super::{FileRequestError, name::FileName};
use crate::limits::{FILE_QUOTA_BYTES_MIN, FILE_RECORDS_PER_CALL_MAX};

/// How long a reservation of quota lasts if the gateway dies before it admits the file.
const FILE_RESERVATION_LIFE: Duration = Duration::from_secs(300);

pub(super) struct FileRecords {
    pub(super) client: Client,
    pub(super) quota_bytes: u64,
    /// Whether this process has admitted any file.
    pub(super) has_admitted: AtomicBool,
}

fn parse_size(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn quota_of(record: &StoredValue) -> u64 {
    let digits = record.data.strip_prefix(b"?").unwrap_or(&record.data);
    parse_size(digits).unwrap_or(0).max(FILE_QUOTA_BYTES_MIN)
}

impl FileRecords {
    /// Returns the size of a file, or `None` if the file is missing or only reserved.
    pub(super) async fn size(&self, name: &FileName) -> Result<Option<u64>, FileRequestError> {
        Ok(self.client.get_value(name.record()).await?.and_then(|it| parse_size(&it.data)))
    }

    /// Like [`Self::size`], for several files. A size is also `None` if its shard has not answered.
    pub(super) async fn sizes(
        &self,
        names: &[FileName],
    ) -> Result<Vec<Option<u64>>, FileRequestError> {
        let results = self.client.get_values(names.iter().map(FileName::record).collect()).await?;
        Ok(results.into_iter().map(|it| parse_size(&it.value?.data)).collect())
    }

    pub(super) async fn reserve(
        &self,
        name: &FileName,
        bytes: u64,
    ) -> Result<(), FileRequestError> {
        let reservation = ValueWrite::put(name.record(), format!("?{bytes}"));
        self.client.write_value(reservation.with_ttl(FILE_RESERVATION_LIFE)).await?;
        let prefix = Some(ValueRef { key: Bytes::new(), ..name.record() });
        let limit = FILE_RECORDS_PER_CALL_MAX as u32;
        let mut request = ScanValuesRequest { prefix, limit, ..<_>::default() };
        let mut used = 0;
        loop {
            let page = self.client.scan_values(request.clone()).await?;
            used = page.values.iter().map(quota_of).fold(used, u64::saturating_add);
            if used > self.quota_bytes {
                self.delete(name).await?;
                return Err(Outcome::QuotaExceeded.into());
            }
            request.after = page.next_after;
            if request.after.is_none() {
                return Ok(());
            }
        }
    }

    pub(super) async fn admit(
        &self,
        name: &FileName,
        bytes: u64,
        life: Duration,
    ) -> Result<(), FileRequestError> {
        self.client
            .write_value(ValueWrite::put(name.record(), bytes.to_string()).with_ttl(life))
            .await?;
        self.has_admitted.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn delete(&self, name: &FileName) -> Result<(), FileRequestError> {
        self.client.write_value(ValueWrite::new(Operation::Delete, name.record())).await?;
        Ok(())
    }
}
