//! The optional first line of a script, such as `#!lua flags=allow-oom`.

use crate::RespError;

/// The flags of Redis. Only the first has an effect.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Returns the Lua code of `source`. The line break stays, so that lines keep their numbers.
pub(super) fn strip_shebang(source: &[u8]) -> Result<&[u8], RespError> {
    if !source.starts_with(b"#!") {
        return Ok(source);
    }
    let end =
        memchr::memchr(b'\n', source).ok_or(RespError::fixed("ERR Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&source[..end]);
    let refuse = |reason: &str, word: &str| Err(RespError::new(format!("ERR {reason}: {word}")));
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return refuse("Unexpected engine in script shebang", engine);
    }
    for option in words {
        let Some(flags) = option.strip_prefix("flags=") else {
            return refuse("Unknown lua shebang option", option);
        };
        if let Some(flag) = flags.split_terminator(',').find(|flag| !FLAGS.contains(flag)) {
            return refuse("Unexpected flag in script shebang", flag);
        }
    }
    Ok(&source[end..])
}

pub(super) fn forbids_writes(source: &[u8]) -> bool {
    let mut lines = source.split(|byte| *byte == b'\n');
    let has_flag = |line| memchr::memmem::find(line, FLAGS[0].as_bytes()).is_some();
    source.starts_with(b"#!") && lines.next().is_some_and(has_flag)
}
