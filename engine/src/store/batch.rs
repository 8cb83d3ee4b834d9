//! Writes that take effect together.

use std::fmt;

use bytes::Bytes;

use super::{ValueError, scope::ValueScope};
use crate::{
    command::{ValueBatch, ValueOperation},
    limits::{BATCH_BYTES_MAX, BATCH_WRITES_MAX},
    value::{Expiry, ValueLimitError},
};

/// Up to 1,024 writes and conditions, with 1.5 MiB of keys and values. [`Values::apply`](crate::Values::apply)
/// makes all of them or none, also in a crash. They take effect in their order.
///
/// ```
/// use switchboard_engine::{Batch, Options, Store};
///
/// let dir = tempfile::tempdir()?;
/// let store = Store::open(&dir, Options::default())?;
/// let version = store.put("old token", "alice", None)?;
///
/// let mut batch = Batch::new();
/// batch.require_version("old token", version).delete("old token");
/// batch.put("new token", "alice", None);
/// batch.in_namespace("statistics").increment("rotations", 1, None);
/// store.values().apply(&batch)?;
/// assert!(store.values().apply(&batch).is_err(), "the old token is gone");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct Batch {
    steps: Vec<BatchStep>,
}

#[derive(Clone)]
enum BatchStep {
    InNamespace(Box<[u8]>),
    OfUser(Box<[u8]>),
    Write { key: Box<[u8]>, operation: ValueOperation, expiry: Expiry, if_version: Option<u64> },
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} writes)", self.len())
    }
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Selects the namespace of the following steps. At first it is that of the call that applies the
    /// batch.
    pub fn in_namespace(&mut self, namespace: impl AsRef<[u8]>) -> &mut Self {
        self.steps.push(BatchStep::InNamespace(namespace.as_ref().into()));
        self
    }

    /// Selects the user of the following steps.
    pub fn of_user(&mut self, user: impl AsRef<[u8]>) -> &mut Self {
        self.steps.push(BatchStep::OfUser(user.as_ref().into()));
        self
    }

    /// Creates or replaces a value.
    pub fn put(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> &mut Self {
        let put = ValueOperation::Put(Bytes::copy_from_slice(value.as_ref()));
        self.add(key.as_ref(), put, expiry.into(), None)
    }

    /// Removes a value, if there is one.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.add(key.as_ref(), ValueOperation::Delete, Expiry::Keep, None)
    }

    /// Gives a value a new expiry, if there is one.
    pub fn touch(&mut self, key: impl AsRef<[u8]>, expiry: impl Into<Expiry>) -> &mut Self {
        self.add(key.as_ref(), ValueOperation::Touch, expiry.into(), None)
    }

    /// See [`Values::increment`](crate::Values::increment).
    pub fn increment(
        &mut self,
        key: impl AsRef<[u8]>,
        by: i64,
        expiry: impl Into<Expiry>,
    ) -> &mut Self {
        self.add(key.as_ref(), ValueOperation::Increment(by), expiry.into(), None)
    }

    /// Lets the batch fail with [`ValueError::Conflict`] unless the value has this version. Put it
    /// before the batch's own writes to the key.
    pub fn require_version(&mut self, key: impl AsRef<[u8]>, version: u64) -> &mut Self {
        self.add(key.as_ref(), ValueOperation::Touch, Expiry::Keep, Some(version))
    }

    /// Lets the batch fail with [`ValueError::Conflict`] if the key has a value.
    pub fn require_absent(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.require_version(key, 0)
    }

    /// The number of writes and conditions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step, BatchStep::Write { .. })).count()
    }

    /// True if the batch has no write and no condition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn add(
        &mut self,
        key: &[u8],
        operation: ValueOperation,
        expiry: Expiry,
        if_version: Option<u64>,
    ) -> &mut Self {
        self.steps.push(BatchStep::Write { key: key.into(), operation, expiry, if_version });
        self
    }

    /// Checks all limits. `None` for an empty batch.
    pub(super) fn build<'a>(
        &'a self,
        mut scope: ValueScope<'a>,
    ) -> Result<Option<ValueBatch>, ValueError> {
        let count = self.len();
        let mut bytes = 0;
        if count > BATCH_WRITES_MAX {
            return Err(ValueError::TooManyWrites { count });
        }
        let mut writes = Vec::with_capacity(count);
        for step in &self.steps {
            match step {
                BatchStep::InNamespace(namespace) => scope.namespace = namespace,
                BatchStep::OfUser(user) => scope.user = Some(user),
                BatchStep::Write { key, operation, expiry, if_version } => {
                    if let ValueOperation::Put(data) = operation {
                        ValueLimitError::check_data(data)?;
                        bytes += data.len();
                    }
                    bytes += key.len();
                    writes.push(scope.write(key, operation.clone(), *expiry, *if_version)?);
                }
            }
        }
        ValueLimitError::check_length("batch", bytes, BATCH_BYTES_MAX)?;
        Ok((count > 0).then(|| ValueBatch::new(writes)))
    }
}
