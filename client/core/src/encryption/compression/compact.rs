//! DEFLATE by `miniz_oxide`, for the web package: it is slower than `zlib-rs`, but far smaller.
//!
//! The library knows no dictionaries. So the dictionary stands before the text, and is cut off.

use miniz_oxide::{
    deflate::core::{
        CompressorOxide, TDEFLFlush, TDEFLStatus, compress, create_comp_flags_from_zip_params,
    },
    inflate::{
        TINFLStatus,
        core::{DecompressorOxide, decompress, inflate_flags},
    },
};

use super::{DICTIONARY, LEVEL};

/// `None` if the result would be much longer than the text.
pub(super) fn deflate(text: &[u8]) -> Option<Vec<u8>> {
    let mut compressor = CompressorOxide::new(create_comp_flags_from_zip_params(LEVEL, 0, 0));
    let mut output = vec![0; DICTIONARY.len() + text.len()];
    // The flush ends the block of the dictionary at a whole byte.
    compress(&mut compressor, DICTIONARY, &mut output, TDEFLFlush::Sync);
    let (status, _, written) = compress(&mut compressor, text, &mut output, TDEFLFlush::Finish);
    output.truncate(written);
    (status == TDEFLStatus::Done).then_some(output)
}

pub(super) fn inflate(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut output = DICTIONARY.to_vec();
    let start = DICTIONARY.len();
    output.resize(start + bytes_max, 0);
    let flags = inflate_flags::TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
    let (status, _, written) =
        decompress(&mut DecompressorOxide::new(), compressed, &mut output, start, flags);
    (status == TINFLStatus::Done).then(|| output[start..start + written].to_vec())
}
