//! The sizes of encrypted files, on which devices and gateways agree.

/// The largest attachment, before it is encrypted.
pub const FILE_BYTES_MAX: u64 = 2 << 30;
/// The content of each chunk but the last one.
pub const CHUNK_BYTES: usize = 120 * 1024;
/// Encryption adds this to each chunk.
pub const CHUNK_TAG_BYTES: usize = 16;
/// A full chunk as the servers see it.
pub const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + CHUNK_TAG_BYTES;
/// The parts that the backup index of a user can name.
pub const BACKUP_PARTS_MAX: usize = 3_500;

const _: () = assert!(SEALED_CHUNK_BYTES + 1024 <= crate::limits::DEVICE_FRAME_BYTES_MAX);
// A request names each part twice: in the encrypted index, and for the gateway.
const _: () = assert!(32 * BACKUP_PARTS_MAX + 1024 <= SEALED_CHUNK_BYTES);

/// An empty file has one chunk.
#[must_use]
pub fn count_chunks(bytes: u64) -> u64 {
    bytes.div_ceil(CHUNK_BYTES as u64).max(1)
}

/// The size of a file after encryption.
#[must_use]
pub fn sealed_bytes(bytes: u64) -> u64 {
    bytes.saturating_add(count_chunks(bytes) * CHUNK_TAG_BYTES as u64)
}
