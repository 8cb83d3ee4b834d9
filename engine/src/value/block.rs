//! The one allocation of a value, and a cell from which readers take it without a lock.
//!
//! ```text
//! references u32 │ shape u32 │ version u64 │ expiry u64 │ name │ tail │ pointer to a collection, if any
//! ```
//! A block is shared like an `Arc`, but its pointer is one word and its head has 24 bytes. Only the
//! expiry changes while it is shared. `just miri` checks this file.

#![allow(unsafe_code)]

use std::{
    alloc::{self, Layout},
    marker::PhantomData,
    mem::ManuallyDrop,
    ops::Deref,
    ptr::{self, NonNull},
    sync::atomic::{self, AtomicPtr, AtomicU32, AtomicU64, Ordering},
};

use super::collection::Collection;

/// From its lowest bits on, a shape has the length of the name, that of the tail, a flag, and a tag.
const NAME_LEN_BITS: u32 = 14;
const TAIL_LEN_BITS: u32 = 13;
const HAS_COLLECTION: u32 = 1 << (NAME_LEN_BITS + TAIL_LEN_BITS);
const TAG_SHIFT: u32 = NAME_LEN_BITS + TAIL_LEN_BITS + 1;
pub(crate) const NAME_BYTES_MAX: usize = (1 << NAME_LEN_BITS) - 1;
const TAIL_BYTES_MAX: usize = (1 << TAIL_LEN_BITS) - 1;
/// Each doubling of the length has two to the power of this many size classes.
const CLASS_BITS: u32 = 5;
/// The smallest classes lie two to the power of this many bytes apart.
const CLASS_STEP_BITS_MIN: u32 = 3;
pub(crate) const SIZE_CLASSES: usize = 256;

const _: () = assert!(class_of(layout_of(NAME_BYTES_MAX + TAIL_BYTES_MAX, true)) < SIZE_CLASSES);

#[repr(C)]
struct BlockHead {
    references: AtomicU32,
    shape: u32,
    version: u64,
    expires_at_ms: AtomicU64,
}

const fn class_step_bits(size: usize) -> u32 {
    let bits = size.ilog2().saturating_sub(CLASS_BITS);
    if bits < CLASS_STEP_BITS_MIN { CLASS_STEP_BITS_MIN } else { bits }
}

/// All blocks of a size class have the same layout, so one can take the content of another.
const fn layout_of(bytes_len: usize, has_collection: bool) -> Layout {
    let pointer_len = if has_collection { size_of::<*mut Collection>() } else { 0 };
    let size = size_of::<BlockHead>() + bytes_len + pointer_len;
    let step_mask = (1 << class_step_bits(size)) - 1;
    match Layout::from_size_align((size + step_mask) & !step_mask, align_of::<BlockHead>()) {
        Ok(layout) => layout,
        Err(_) => panic!("a name and a tail have a few KiB"),
    }
}

const fn class_of(layout: Layout) -> usize {
    let step_bits = class_step_bits(layout.size());
    (((step_bits - CLASS_STEP_BITS_MIN) as usize) << CLASS_BITS) + (layout.size() >> step_bits)
}

/// Owns one reference to an allocation of [`layout_of`] its name and tail.
pub(crate) struct RecordBlock(NonNull<BlockHead>);

// SAFETY: only the atomic fields of a shared allocation change. `Collection` is `Send` and `Sync`.
unsafe impl Send for RecordBlock {}
// SAFETY: as for `Send`.
unsafe impl Sync for RecordBlock {}

impl RecordBlock {
    /// The caller has checked the lengths. `tag` has four bits, whose meaning is the caller's.
    pub(super) fn new(
        version: u64,
        tag: u8,
        name: &[u8],
        tail: &[u8],
        collection: Option<Box<Collection>>,
    ) -> Self {
        assert!(name.len() <= NAME_BYTES_MAX && tail.len() <= TAIL_BYTES_MAX);
        let flags =
            u32::from(tag) << TAG_SHIFT | if collection.is_some() { HAS_COLLECTION } else { 0 };
        let shape = flags | (tail.len() as u32) << NAME_LEN_BITS | name.len() as u32;
        let head = BlockHead { references: 1.into(), shape, version, expires_at_ms: 0.into() };
        let layout = layout_of(name.len() + tail.len(), collection.is_some());
        // SAFETY: the layout is not empty. The writes stay within the new allocation.
        unsafe {
            let start = NonNull::new(alloc::alloc(layout).cast::<BlockHead>());
            let start = start.unwrap_or_else(|| alloc::handle_alloc_error(layout));
            start.write(head);
            let bytes = start.add(1).cast::<u8>().as_ptr();
            bytes.copy_from_nonoverlapping(name.as_ptr(), name.len());
            bytes.add(name.len()).copy_from_nonoverlapping(tail.as_ptr(), tail.len());
            if let Some(collection) = collection {
                let end = bytes.add(name.len() + tail.len());
                end.cast::<*mut Collection>().write_unaligned(Box::into_raw(collection));
            }
            Self(start)
        }
    }

    #[inline]
    fn head(&self) -> &BlockHead {
        // SAFETY: the reference of `self` keeps the allocation alive.
        unsafe { self.0.as_ref() }
    }

    #[inline]
    fn name_len(&self) -> usize {
        self.head().shape as usize & NAME_BYTES_MAX
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        let len =
            self.name_len() + ((self.head().shape >> NAME_LEN_BITS) as usize & TAIL_BYTES_MAX);
        // SAFETY: this many bytes were written behind the head. They do not change while `self` is borrowed.
        unsafe { std::slice::from_raw_parts(self.0.add(1).cast().as_ptr(), len) }
    }

    #[inline]
    pub(crate) fn name(&self) -> &[u8] {
        &self.bytes()[..self.name_len()]
    }

    #[inline]
    pub(super) fn tail(&self) -> &[u8] {
        &self.bytes()[self.name_len()..]
    }

    #[inline]
    pub(super) fn tag(&self) -> u8 {
        (self.head().shape >> TAG_SHIFT) as u8
    }

    #[inline]
    fn collection_pointer(&self) -> Option<*mut Collection> {
        // SAFETY: with this flag, `new` has written a pointer behind the bytes.
        (self.head().shape & HAS_COLLECTION != 0).then(|| unsafe {
            self.0.add(1).byte_add(self.bytes().len()).cast::<*mut Collection>().read_unaligned()
        })
    }

    #[inline]
    pub(super) fn collection(&self) -> Option<&Collection> {
        // SAFETY: the collection never changes, and is freed with the block.
        self.collection_pointer().map(|collection| unsafe { &*collection })
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.head().version
    }

    /// The expiry that the table has last set.
    #[inline]
    pub(crate) fn current_expiry_ms(&self) -> u64 {
        self.head().expires_at_ms.load(Ordering::Acquire)
    }

    pub(crate) fn set_expiry(&self, expires_at_ms: u64) {
        self.head().expires_at_ms.store(expires_at_ms, Ordering::Release);
    }

    pub(crate) fn is_same_allocation(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    pub(crate) fn address(&self) -> usize {
        self.0.addr().get()
    }

    fn layout(&self) -> Layout {
        layout_of(self.bytes().len(), self.collection_pointer().is_some())
    }

    /// The length of the allocation, without the collection that it points to.
    pub(crate) fn allocated_len(&self) -> usize {
        self.layout().size()
    }

    /// Below [`SIZE_CLASSES`]. `None` for a block that points to a collection, which is never copied.
    pub(crate) fn size_class(&self) -> Option<usize> {
        self.collection_pointer().is_none().then(|| class_of(self.layout()))
    }

    /// A copy in another allocation. `None` for a block that points to a collection.
    pub(crate) fn try_copy(&self) -> Option<Self> {
        self.size_class()?;
        // A request for zeros bypasses the binary's cache of freed blocks. That cache would return the
        // places that earlier copies have just left.
        // SAFETY: the layout is not empty, and nothing else refers to the new allocation.
        unsafe {
            let start = NonNull::new(alloc::alloc_zeroed(self.layout()).cast::<BlockHead>())?;
            self.copy_to(start);
            Some(Self(start))
        }
    }

    /// Makes this block a copy of `source`. Returns false if it is shared, or has another size class.
    pub(crate) fn try_overwrite(&mut self, source: &Self) -> bool {
        let fits = self.size_class().is_some() && self.size_class() == source.size_class();
        // All uses through other references happen before the writes.
        if !fits || self.head().references.load(Ordering::Acquire) != 1 {
            return false;
        }
        // SAFETY: a size class has one layout. `self` is the only reference. No reader has borrowed
        // the block from a cell, because a cell keeps its reference until such readers are gone.
        unsafe { source.copy_to(self.0) };
        true
    }

    /// # Safety
    /// `self` has no collection. `target` has the layout of `self`, and only the caller uses it.
    unsafe fn copy_to(&self, target: NonNull<BlockHead>) {
        let head = BlockHead {
            references: 1.into(),
            shape: self.head().shape,
            version: self.version(),
            expires_at_ms: self.current_expiry_ms().into(),
        };
        let bytes = self.bytes();
        // SAFETY: the layout has room for the head and the bytes.
        unsafe {
            target.write(head);
            let target_bytes = target.add(1).cast::<u8>().as_ptr();
            target_bytes.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        }
    }

    /// Only for the last reference, when it is dropped.
    fn free(&mut self) {
        let collection = self.collection_pointer();
        let layout = self.layout();
        // SAFETY: nothing else uses the block. `new` has made the box, and used the same layout.
        unsafe {
            drop(collection.map(|collection| Box::from_raw(collection)));
            alloc::dealloc(self.0.as_ptr().cast(), layout);
        }
    }
}

impl Clone for RecordBlock {
    #[inline]
    fn clone(&self) -> Self {
        // A count that wrapped around would free a block that is in use.
        if self.head().references.fetch_add(1, Ordering::Relaxed) > u32::MAX / 2 {
            std::process::abort();
        }
        Self(self.0)
    }
}

impl Drop for RecordBlock {
    #[inline]
    fn drop(&mut self) {
        if self.head().references.fetch_sub(1, Ordering::Release) == 1 {
            // All uses through other references happen before the memory is freed.
            atomic::fence(Ordering::Acquire);
            self.free();
        }
    }
}

/// While it exists, no block that a cell gives up is freed. Hold it only briefly.
pub(crate) struct EpochGuard(crossbeam_epoch::Guard);

impl EpochGuard {
    #[inline]
    pub(crate) fn pin() -> Self {
        Self(crossbeam_epoch::pin())
    }
}

/// A block that is borrowed from a cell, without changing its count of references.
pub(crate) struct BlockRef<'a>(ManuallyDrop<RecordBlock>, PhantomData<&'a EpochGuard>);

impl Deref for BlockRef<'_> {
    type Target = RecordBlock;

    #[inline]
    fn deref(&self) -> &RecordBlock {
        &self.0
    }
}

/// Empty, or owns one reference to a block.
#[derive(Default)]
pub(crate) struct BlockCell(AtomicPtr<BlockHead>);

impl BlockCell {
    /// The cell's reference outlives the result: `store` gives it up only after `guard` is dropped,
    /// and the cell itself is borrowed.
    #[inline]
    pub(crate) fn load<'a>(&'a self, _guard: &'a EpochGuard) -> Option<BlockRef<'a>> {
        let head = NonNull::new(self.0.load(Ordering::Acquire))?;
        Some(BlockRef(ManuallyDrop::new(RecordBlock(head)), PhantomData))
    }

    pub(crate) fn store(&self, block: Option<RecordBlock>, guard: &EpochGuard) {
        let new = block.map_or(ptr::null_mut(), |block| ManuallyDrop::new(block).0.as_ptr());
        if let Some(old) = NonNull::new(self.0.swap(new, Ordering::AcqRel)).map(RecordBlock) {
            guard.0.defer(move || drop(old));
        }
    }
}

impl Drop for BlockCell {
    fn drop(&mut self) {
        drop(NonNull::new(*self.0.get_mut()).map(RecordBlock));
    }
}

#[cfg(test)]
mod tests;
