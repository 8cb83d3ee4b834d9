//! The functions of `string` that take a pattern. `sandbox.lua` has the parts that call Lua code.

use std::ops::Range;

use mlua::{Error, MultiValue, Result, Value};

use crate::lua::native::{NativeCall, NativeFunctions, single};
use crate::lua::pattern::{Capture, Matcher, until_zero};

pub(super) const FUNCTIONS: NativeFunctions = &[("find", find), ("match", first_match)];

pub(super) const HELPERS: NativeFunctions = &[
    ("gsub", replace),
    ("gmatch", |call| next_match(call, false)),
    ("next_replaced", |call| next_match(call, true)),
];

/// A pattern without these is plain text.
const SPECIAL_CHARACTERS: &[u8] = b"^$*+?.([%-";

fn number(offset: usize) -> Value {
    Value::Number(offset as f64)
}

/// The third argument counts from 1, or from the end if it is negative.
fn start_offset(call: &NativeCall<'_>, length: usize) -> Result<usize> {
    let position = call.integer_or(3, 1)?;
    let length = length as i64;
    Ok(if position < 0 { length + position } else { position - 1 }.clamp(0, length) as usize)
}

fn unfinished_capture() -> Error {
    Error::runtime("unfinished capture")
}

/// Returns `results`, followed by the values of `captures`.
fn with_captures(
    call: &NativeCall<'_>,
    mut results: Vec<Value>,
    subject: &[u8],
    captures: &[Capture],
) -> Result<MultiValue> {
    for capture in captures {
        results.push(match capture {
            Capture::Open(_) => return Err(unfinished_capture()),
            Capture::Text(range) => call.string(&subject[range.clone()])?,
            Capture::Position(offset) => number(offset + 1),
        });
    }
    Ok(MultiValue::from_vec(results))
}

/// A pattern without parentheses captures its whole match.
fn captures_or_whole(matcher: &Matcher<'_>, found: Range<usize>) -> Vec<Capture> {
    match matcher.captures() {
        [] => vec![Capture::Text(found)],
        captures => captures.to_vec(),
    }
}

fn find(call: &NativeCall<'_>) -> Result<MultiValue> {
    let subject = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let offset = start_offset(call, subject.len())?;
    let budget = &call.run.budget;
    let mut matcher = Matcher::new(&subject, &pattern, true, budget);
    let is_special = |byte| SPECIAL_CHARACTERS.contains(byte);
    budget.charge(pattern.len())?;
    let found = if call.is_true(4) || !until_zero(&pattern).iter().any(is_special) {
        let distance = memchr::memmem::find(&subject[offset..], &pattern);
        budget.charge_bytes(distance.unwrap_or(subject.len() - offset))?;
        distance.map(|distance| offset + distance..offset + distance + pattern.len())
    } else {
        matcher.find(offset)?
    };
    let Some(found) = found else { return single(Value::Nil) };
    let positions = vec![number(found.start + 1), number(found.end)];
    with_captures(call, positions, &subject, matcher.captures())
}

fn first_match(call: &NativeCall<'_>) -> Result<MultiValue> {
    let subject = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let mut matcher = Matcher::new(&subject, &pattern, true, &call.run.budget);
    let Some(found) = matcher.find(start_offset(call, subject.len())?)? else {
        return single(Value::Nil);
    };
    with_captures(call, Vec::new(), &subject, &captures_or_whole(&matcher, found))
}

/// Takes a string, a pattern and an offset. Returns the offsets of the match, and its captures.
fn next_match(call: &NativeCall<'_>, may_anchor: bool) -> Result<MultiValue> {
    let subject = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let mut matcher = Matcher::new(&subject, &pattern, may_anchor, &call.run.budget);
    let Some(found) = matcher.find_next(call.integer(3)? as usize)? else {
        return single(Value::Nil);
    };
    let offsets = vec![number(found.start), number(found.end)];
    with_captures(call, offsets, &subject, &captures_or_whole(&matcher, found))
}

/// `string.gsub` with a string as the replacement.
fn replace(call: &NativeCall<'_>) -> Result<MultiValue> {
    let subject = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let budget = &call.run.budget;
    if !matches!(call.value(3), Value::String(_) | Value::Integer(_) | Value::Number(_)) {
        return Err(call.bad_argument(3, "string/function/table expected"));
    }
    let template = call.bytes(3)?;
    let max_count = call.integer_or(4, i64::MAX)?;
    let mut matcher = Matcher::new(&subject, &pattern, true, budget);
    let mut output = Vec::new();
    let mut count = 0;
    let mut copied = 0;
    let mut offset = 0;
    while count < max_count
        && let Some(found) = matcher.find_next(offset)?
    {
        budget.append(&mut output, &subject[copied..found.start])?;
        count += 1;
        copied = found.end;
        offset = found.end.max(found.start + 1);
        expand(call, &mut output, &template, &subject, found, matcher.captures())?;
    }
    budget.append(&mut output, &subject[copied..])?;
    Ok(MultiValue::from_vec(vec![call.string(&output)?, Value::Integer(count)]))
}

/// Appends `template`, with the match for `%0` and the captures for `%1` to `%9`.
fn expand(
    call: &NativeCall<'_>,
    output: &mut Vec<u8>,
    mut template: &[u8],
    subject: &[u8],
    found: Range<usize>,
    captures: &[Capture],
) -> Result<()> {
    let budget = &call.run.budget;
    let whole = &subject[found];
    while let Some(escape) = memchr::memchr(b'%', template) {
        budget.append(output, &template[..escape])?;
        // Lua 5.1 reads the zero byte that ends its strings.
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => budget.append(output, whole),
            b'1' if captures.is_empty() => budget.append(output, whole),
            digit @ b'1'..=b'9' => match captures.get(usize::from(digit - b'1')) {
                None => Err(Error::runtime("invalid capture index")),
                Some(Capture::Open(_)) => Err(unfinished_capture()),
                Some(Capture::Text(range)) => budget.append(output, &subject[range.clone()]),
                Some(Capture::Position(at)) => budget.append(output, (at + 1).to_string().as_ref()),
            },
            other => budget.append(output, &[other]),
        }?;
        template = template.get(escape + 2..).unwrap_or_default();
    }
    budget.append(output, template)
}
