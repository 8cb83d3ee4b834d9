//! The fields of a hash, or the members of a set (`docs/design/shard.md#values`).
//!
//! They are sorted by name. Each is encoded as its name and then its value, both after their length as
//! a varint. In memory the encoding is cut into pages, and a change copies only the pages that it
//! touches.
//!
//! All fields are in one record. With a record for each field, a read of all fields would need a
//! snapshot, and one expiry would have to remove any number of records at once.

use std::{borrow::Cow, cmp::Ordering, fmt, sync::Arc};

use bytes::{Bytes, BytesMut};

use crate::codec::{ByteReader, DecodeError, put_varint, varint_len};

/// A name and its value.
pub(super) type Field<'a> = (&'a [u8], &'a [u8]);

/// The fields of a hash. A set is a hash whose values are empty. A clone shares the bytes.
#[derive(Clone, Default)]
pub struct Fields {
    /// None is empty. Where they end may differ between replicas.
    pages: Vec<Arc<[u8]>>,
    count: usize,
    bytes: usize,
}

/// Takes a length in its shortest form, and that many bytes.
fn take_part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut len = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        len |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let bytes = rest.split_off(..len)?;
            let is_shortest_form = byte != 0 || shift == 0;
            return is_shortest_form.then_some(bytes);
        }
    }
    None
}

pub(super) fn read_page(mut page: &[u8]) -> impl Iterator<Item = Field<'_>> {
    std::iter::from_fn(move || Some((take_part(&mut page)?, take_part(&mut page)?)))
}

pub(super) fn first_name(page: &[u8]) -> &[u8] {
    read_page(page).next().unwrap_or_default().0
}

pub(super) fn encoded_len((name, value): Field<'_>) -> usize {
    [name, value].map(|it| varint_len(it.len() as u64) + it.len()).iter().sum()
}

pub(super) fn put_field(out: &mut BytesMut, (name, value): Field<'_>) {
    for part in [name, value] {
        put_varint(out, part.len() as u64);
        out.extend_from_slice(part);
    }
}

impl Fields {
    /// `None` if the encoding is damaged, or if the names are not in rising order.
    #[must_use]
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let mut writer = PageWriter::default();
        writer.reserve(encoded.len());
        let mut previous = None;
        for field in read_page(encoded) {
            if previous.replace(field.0).is_some_and(|previous| previous >= field.0) {
                return None;
            }
            writer.add(field);
        }
        Some(writer.finish()).filter(|fields| fields.bytes == encoded.len())
    }

    pub(crate) fn read(reader: &mut ByteReader, len: usize) -> Result<Self, DecodeError> {
        let damaged = DecodeError::Range { what: "list of fields", at: reader.offset() };
        Self::decode(reader.slice(len)?).ok_or(damaged)
    }

    /// The inverse of [`Self::decode`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.bytes);
        self.append_to(&mut out);
        out.freeze()
    }

    /// Like [`Self::encode`], without a copy if there is one page.
    pub(crate) fn to_encoded(&self) -> Cow<'_, [u8]> {
        match &self.pages[..] {
            [page] => Cow::Borrowed(page),
            pages => Cow::Owned(pages.concat()),
        }
    }

    pub(crate) fn append_to(&self, out: &mut BytesMut) {
        for page in &self.pages {
            out.extend_from_slice(page);
        }
    }

    /// The length of [`Self::encode`].
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.bytes
    }

    /// The number of fields.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// The store deletes a hash or a set that has become empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Each name with its value, in the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.pages.iter().flat_map(|page| read_page(page))
    }

    /// The value of a field.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        let page = self.pages.partition_point(|page| first_name(page) <= name).checked_sub(1)?;
        let found = read_page(&self.pages[page]).find(|field| field.0 >= name)?;
        (found.0 == name).then_some(found.1)
    }

    /// The fields that are missing in `old`, or have another value there.
    #[must_use]
    pub fn changed_since(&self, old: &Self) -> Self {
        self.filter_by(old, |value, old| old != Some(value))
    }

    /// The fields whose names `other` has too.
    #[must_use]
    pub fn named_in(&self, other: &Self) -> Self {
        // For few names, a search is quicker than reading all pages.
        if other.count <= self.pages.len() {
            return other.iter().filter_map(|(name, _)| Some((name, self.get(name)?))).collect();
        }
        self.filter_by(other, |_, other| other.is_some())
    }

    /// The names that `other` lacks, with empty values.
    #[must_use]
    pub fn missing_in(&self, other: &Self) -> Self {
        let missing = self.filter_by(other, |_, other| other.is_none());
        missing.iter().map(|(name, _)| (name, b"")).collect()
    }

    /// `keeps` gets the value of each field here, and its value in `other`.
    fn filter_by(&self, other: &Self, keeps: impl Fn(&[u8], Option<&[u8]>) -> bool) -> Self {
        let mut writer = PageWriter::default();
        let mut others = other.iter().peekable();
        for (name, value) in self.iter() {
            while others.next_if(|other| other.0 < name).is_some() {}
            if keeps(value, others.next_if(|other| other.0 == name).map(|other| other.1)) {
                writer.add((name, value));
            }
        }
        writer.finish()
    }

    /// Calls `choose` for each of `changes`, with the present and the given value of that field. The
    /// result has the value that it returns.
    pub(crate) fn merge(
        &self,
        changes: &Self,
        choose: impl for<'a> Fn(Option<&'a [u8]>, &'a [u8]) -> Option<&'a [u8]>,
    ) -> Self {
        let pages = Vec::with_capacity(self.pages.len() + 1);
        let mut writer = PageWriter { done: Self { pages, ..*self }, open: BytesMut::new() };
        writer.reserve(self.bytes + changes.bytes);
        let mut changes = changes.iter().peekable();
        for at in 0..self.pages.len().max(1) {
            let end = self.pages.get(at + 1).map(|next| first_name(next));
            let is_in_page = |change: &Field<'_>| end.is_none_or(|end| change.0 < end);
            let page = self.pages.get(at);
            if let Some(page) = page
                && !changes.peek().is_some_and(is_in_page)
            {
                writer.share(page);
                continue;
            }
            let mut fields = read_page(page.map_or(&[], |page| page)).peekable();
            while let Some((name, given)) = changes.next_if(is_in_page) {
                let mut present = None;
                while let Some(field) = fields.next_if(|field| field.0 <= name) {
                    match field.0.cmp(name) {
                        Ordering::Equal => present = Some(field.1),
                        _ => writer.copy(field),
                    }
                }
                if let Some(value) = present {
                    writer.forget((name, value));
                }
                if let Some(value) = choose(present, given) {
                    writer.add((name, value));
                }
            }
            for field in fields {
                writer.copy(field);
            }
        }
        writer.finish()
    }
}

/// Of several fields with one name, the last one counts.
impl<N: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(N, V)> for Fields {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(fields: I) -> Self {
        fn sort(mut fields: Vec<Field<'_>>) -> Fields {
            fields.sort_by_key(|field| field.0);
            let mut writer = PageWriter::default();
            writer.reserve(fields.iter().copied().map(encoded_len).sum());
            let runs = fields.chunk_by(|one, other| one.0 == other.0);
            runs.filter_map(<[_]>::last).for_each(|field| writer.add(*field));
            writer.finish()
        }
        let fields = Vec::from_iter(fields);
        sort(fields.iter().map(|(name, value)| (name.as_ref(), value.as_ref())).collect())
    }
}

impl PartialEq for Fields {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.iter().eq(other.iter())
    }
}

impl Eq for Fields {}

/// Prints no name and no value.
impl fmt::Debug for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} fields, {} bytes", self.count, self.bytes)
    }
}

/// Takes fields in the order of their names. A field that is longer than a page gets one of its own.
#[derive(Default)]
struct PageWriter {
    done: Fields,
    open: BytesMut,
}

impl PageWriter {
    fn reserve(&mut self, bytes: usize) {
        self.open.reserve(bytes.min(FIELD_PAGE_BYTES));
    }

    fn add(&mut self, field: Field<'_>) {
        self.done.count += 1;
        self.done.bytes += encoded_len(field);
        self.copy(field);
    }

    fn forget(&mut self, field: Field<'_>) {
        self.done.count -= 1;
        self.done.bytes -= encoded_len(field);
    }

    /// Writes a field that the totals have already.
    fn copy(&mut self, field: Field<'_>) {
        if self.open.len() + encoded_len(field) > FIELD_PAGE_BYTES {
            self.close_page();
        }
        put_field(&mut self.open, field);
    }

    /// Keeps an unchanged page, unless it fits behind a short one.
    fn share(&mut self, page: &Arc<[u8]>) {
        if !self.open.is_empty() && self.open.len() + page.len() <= FIELD_PAGE_BYTES {
            return self.open.extend_from_slice(page);
        }
        self.close_page();
        self.done.pages.push(Arc::clone(page));
    }

    fn close_page(&mut self) {
        if !self.open.is_empty() {
            self.done.pages.push(self.open[..].into());
            self.open.clear();
        }
    }

    fn finish(mut self) -> Fields {
        self.close_page();
        self.done
    }
}

#[cfg(test)]
mod tests;

/// The fields of a long hash or set are kept in pages of about this length. A change copies one.
const FIELD_PAGE_BYTES: usize = 16 * 1024;
