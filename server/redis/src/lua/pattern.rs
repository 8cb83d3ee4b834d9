//! Matches the patterns of Lua 5.1. Lua's own matcher cannot be interrupted, and has no bound on
//! its recursion.

use std::ops::Range;

use mlua::{Error, Result};

use super::budget::Budget;
use crate::limits::{MAX_CAPTURES, MAX_PATTERN_DEPTH};

/// What a pair of parentheses has matched. Offsets count from 0.
#[derive(Clone)]
pub(super) enum Capture {
    /// The closing parenthesis is not reached yet.
    Open(usize),
    Text(Range<usize>),
    /// For `()`.
    Position(usize),
}

/// One pattern on one string. As in Lua, a malformed part is an error only once it is reached.
pub(super) struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    budget: &'a Budget,
    captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    /// `may_anchor` is false for `gmatch`, where a first `^` is an ordinary character.
    pub(super) fn new(
        subject: &'a [u8],
        pattern: &'a [u8],
        may_anchor: bool,
        budget: &'a Budget,
    ) -> Self {
        let pattern = until_zero(pattern);
        let is_anchored = may_anchor && pattern.starts_with(b"^");
        let pattern = if is_anchored { &pattern[1..] } else { pattern };
        Self { subject, pattern, is_anchored, budget, captures: Vec::new() }
    }

    /// Returns the first match that starts at `offset` or later.
    pub(super) fn find(&mut self, offset: usize) -> Result<Option<Range<usize>>> {
        for start in offset..=self.subject.len() {
            self.captures.clear();
            if let Some(end) = self.match_rest(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
            if self.is_anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Like [`Self::find`], but an anchored pattern matches only at the start of the string.
    pub(super) fn find_next(&mut self, offset: usize) -> Result<Option<Range<usize>>> {
        if self.is_anchored && offset > 0 { Ok(None) } else { self.find(offset) }
    }

    /// The captures of the last match.
    pub(super) fn captures(&self) -> &[Capture] {
        &self.captures
    }

    /// Matches `pattern` at the offset `at`, and returns the end of the match.
    fn match_rest(
        &mut self,
        mut at: usize,
        mut pattern: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if depth > MAX_PATTERN_DEPTH {
            return Err(Error::runtime("pattern too complex"));
        }
        loop {
            self.budget.charge(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    let (is_frontier, rest) = self.frontier(at, rest)?;
                    (is_frontier.then_some(at), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match self.split_class(pattern)? {
                    (class, [b'*', rest @ ..]) => return self.longest(at, class, 0, rest, depth),
                    (class, [b'+', rest @ ..]) => return self.longest(at, class, 1, rest, depth),
                    (class, [b'-', rest @ ..]) => return self.shortest(at, class, rest, depth),
                    (class, [b'?', rest @ ..]) => {
                        if self.is_at(at, class)?
                            && let Some(end) = self.match_rest(at + 1, rest, depth + 1)?
                        {
                            return Ok(Some(end));
                        }
                        (Some(at), rest)
                    }
                    (class, rest) => (self.is_at(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            at = end;
            pattern = rest;
        }
    }

    fn open(
        &mut self,
        capture: Capture,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        let end = self.match_rest(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Result<Option<usize>> {
        for index in (0..self.captures.len()).rev() {
            if let Capture::Open(start) = self.captures[index] {
                self.captures[index] = Capture::Text(start..at);
                let end = self.match_rest(at, rest, depth + 1)?;
                if end.is_none() {
                    self.captures[index] = Capture::Open(start);
                }
                return Ok(end);
            }
        }
        Err(Error::runtime("invalid pattern capture"))
    }

    fn longest(
        &mut self,
        at: usize,
        class: &[u8],
        min_count: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut stop = at;
        while self.is_at(stop, class)? {
            stop += 1;
        }
        while stop >= at + min_count {
            let end = self.match_rest(stop, rest, depth + 1)?;
            if end.is_some() || stop == 0 {
                return Ok(end);
            }
            stop -= 1;
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        mut at: usize,
        class: &[u8],
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        loop {
            let end = self.match_rest(at, rest, depth + 1)?;
            if end.is_some() || !self.is_at(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1_usize;
        for (offset, &byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.budget.charge(1)?;
            if byte == close {
                unclosed -= 1;
            } else if byte == open {
                unclosed += 1;
            }
            if unclosed == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    /// Both ends of the string count as zero bytes. Also returns the pattern after the set.
    fn frontier<'p>(&self, at: usize, pattern: &'p [u8]) -> Result<(bool, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(Error::runtime("missing '[' after '%f' in pattern"));
        }
        let (set, rest) = self.split_class(pattern)?;
        let previous = self.subject[..at].last().copied().unwrap_or(0);
        let next = self.subject.get(at).copied().unwrap_or(0);
        Ok((!is_in_class(previous, set) && is_in_class(next, set), rest))
    }

    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            None | Some(Capture::Open(_)) => Err(Error::runtime("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Text(range)) => {
                let text = &self.subject[range.clone()];
                self.budget.charge_bytes(text.len())?;
                Ok(self.subject[at..].starts_with(text).then_some(at + text.len()))
            }
        }
    }

    /// Splits off the part that stands for one byte, such as `a`, `%d` or `[^a-z]`.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let length = match pattern {
            [b'%'] => return Err(Error::runtime("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', rest @ ..] => {
                let first = if rest.starts_with(b"^") { 2 } else { 1 };
                let mut index = first;
                loop {
                    self.budget.charge(1)?;
                    match pattern.get(index) {
                        None => return Err(Error::runtime("malformed pattern (missing ']')")),
                        Some(b']') if index > first => break index + 1,
                        Some(b'%') => index += 2,
                        Some(_) => index += 1,
                    }
                }
            }
            _ => 1,
        };
        Ok(pattern.split_at(length))
    }

    /// True if the byte at the offset `at` is in `class`.
    fn is_at(&self, at: usize, class: &[u8]) -> Result<bool> {
        self.budget.charge(1 + class.len() / 4)?;
        Ok(at < self.subject.len() && is_in_class(self.subject[at], class))
    }
}

/// In Lua 5.1, a zero byte ends a pattern.
pub(super) fn until_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

fn is_in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_in_named_class(byte, *name),
        [b'[', b'^', set @ ..] => !is_in_set(byte, set),
        [b'[', set @ ..] => is_in_set(byte, set),
        _ => class[0] == byte,
    }
}

/// `set` includes its closing bracket.
fn is_in_set(byte: u8, mut set: &[u8]) -> bool {
    loop {
        let (is_member, length) = match set {
            [] | [_] => return false,
            [b'%', name, ..] => (is_in_named_class(byte, *name), 2),
            [low, b'-', high, _, ..] => (*low <= byte && byte <= *high, 3),
            [member, ..] => (*member == byte, 1),
        };
        if is_member {
            return true;
        }
        set = &set[length..];
    }
}

/// A capital letter names the complement. Any other character stands for itself.
fn is_in_named_class(byte: u8, name: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}
