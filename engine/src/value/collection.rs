//! The content of a value that has an allocation of its own, beside that of its record.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use super::{fields::Fields, sorted_set::SortedSet};

/// A clone shares the bytes.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Collection {
    /// A hash or a set that is too long for its record.
    Fields(Fields),
    SortedSet(SortedSet),
}

impl Collection {
    pub(super) fn to_fields(&self) -> Cow<'_, Fields> {
        match self {
            Self::Fields(fields) => Cow::Borrowed(fields),
            Self::SortedSet(members) => Cow::Owned(members.to_fields()),
        }
    }

    pub(super) fn encoded_len(&self) -> usize {
        match self {
            Self::Fields(fields) => fields.encoded_len(),
            Self::SortedSet(members) => members.encoded_len(),
        }
    }

    pub(super) fn append_to(&self, out: &mut BytesMut) {
        match self {
            Self::Fields(fields) => fields.append_to(out),
            Self::SortedSet(members) => members.append_to(out),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_len());
        self.append_to(&mut out);
        out.freeze()
    }
}
