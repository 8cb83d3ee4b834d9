//! Values and fields that are decimal numbers.

use crate::reply::ValueOutcome;

/// Reads a decimal number in its shortest form, as an increment writes it: no `+`, space or leading 0.
#[must_use]
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        b"0" | [b'1'..=b'9', ..] => (1, text),
        [b'-', b'1'..=b'9', ..] => (-1, &text[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        number.checked_mul(10)?.checked_add(sign * i64::from(char::from(*digit).to_digit(10)?))
    })
}

pub(super) fn add_to_number(number: &[u8], by: i64) -> Result<i64, ValueOutcome> {
    let number = parse_integer(number).ok_or(ValueOutcome::NotAnInteger)?;
    number.checked_add(by).ok_or(ValueOutcome::Overflow)
}
