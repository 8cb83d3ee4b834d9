//! DEFLATE by `zlib-rs`, which loads a dictionary without compressing it.

use std::cell::RefCell;

use zlib_rs::{Deflate, DeflateFlush, Inflate, InflateFlush, Status};

use super::{DICTIONARY, LEVEL};

/// Base-2 logarithm of the size of the DEFLATE window. The whole dictionary fits into the window.
const WINDOW_BITS: u8 = 13;

thread_local! {
    /// Used for all messages, because allocating its tables takes longer than compressing a text.
    /// Its window keeps the last text in memory until the next text overwrites it.
    static DEFLATE: RefCell<Deflate> = RefCell::new(Deflate::new(LEVEL, false, WINDOW_BITS));
}

pub(super) fn deflate(text: &[u8]) -> Option<Vec<u8>> {
    DEFLATE.with_borrow_mut(|deflate| {
        deflate.reset();
        deflate.set_dictionary(DICTIONARY).ok()?;
        let mut output = vec![0; zlib_rs::compress_bound(text.len())];
        let status = deflate.compress(text, &mut output, DeflateFlush::Finish).ok()?;
        output.truncate(usize::try_from(deflate.total_out()).ok()?);
        (status == Status::StreamEnd).then_some(output)
    })
}

pub(super) fn inflate(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut inflate = Inflate::new(false, WINDOW_BITS);
    inflate.set_dictionary(DICTIONARY).ok()?;
    let mut output = vec![0; bytes_max];
    let status = inflate.decompress(compressed, &mut output, InflateFlush::Finish).ok()?;
    let text = output.get(..usize::try_from(inflate.total_out()).ok()?)?;
    (status == Status::StreamEnd).then(|| text.to_vec())
}
