//! Corrects a file of sections after the fuzzer has changed it: magic number, lengths, CRCs and the
//! end section. Without this, the engine would refuse nearly every input before it decodes the
//! content.
//!
//! `docs/file-format.md`, "Sections", describes the format.

const HEAD_BYTES: usize = 9;
const VERSION: u8 = 1;
const END: u8 = 255;

/// Returns a valid file of sections that has the content of `data`.
pub fn repair(magic: &[u8; 8], data: &[u8]) -> Vec<u8> {
    let mut out = magic.to_vec();
    out.push(VERSION);
    let mut rest = data.get(HEAD_BYTES..).unwrap_or_default();
    let mut sections = 0_u32;
    while let Some((head, after)) = rest.split_first_chunk::<HEAD_BYTES>()
        && head[0] != END
    {
        let len = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
        let (payload, after) = after.split_at(len.min(after.len()));
        push_section(&mut out, head[0], payload);
        sections += 1;
        rest = after;
    }
    push_section(&mut out, END, &sections.to_le_bytes());
    out
}

/// The payload of the first section.
pub fn first_payload(file: &[u8]) -> Option<&[u8]> {
    let (head, rest) = file.get(HEAD_BYTES..)?.split_first_chunk::<HEAD_BYTES>()?;
    rest.get(..u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize)
}

/// Reads the index of the last applied entry from a checkpoint or export. The file's header starts
/// with three fields: a flag byte (1 if any entry was applied), the term, and the index.
pub fn read_applied_index(file: &[u8]) -> Option<u64> {
    let payload = first_payload(file)?;
    let index = payload.get(9..17)?.try_into().ok()?;
    (payload.first() == Some(&1)).then(|| u64::from_le_bytes(index))
}

fn push_section(out: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    let len = u32::try_from(payload.len()).expect("inputs are small").to_le_bytes();
    let mut crc = crc32fast::Hasher::new();
    crc.update(&[kind]);
    crc.update(&len);
    crc.update(payload);
    out.push(kind);
    out.extend_from_slice(&len);
    out.extend_from_slice(&crc.finalize().to_le_bytes());
    out.extend_from_slice(payload);
}
