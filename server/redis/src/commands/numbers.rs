//! The fractions of `INCRBYFLOAT` and `HINCRBYFLOAT`, and scores.

use crate::{RespError, results::RespResult};

const NOT_A_FLOAT: RespError = RespError::fixed("ERR value is not a valid float");

pub(super) fn parse_float(text: &[u8]) -> RespResult<f64> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.filter(|it: &f64| !it.is_nan()).ok_or(NOT_A_FLOAT)
}

/// Refuses a number that is too large or too small for 64 bits, as Redis does.
pub(super) fn parse_score(text: &[u8]) -> RespResult<f64> {
    let score = parse_float(text)?;
    let mut digits = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_out_of_range =
        (score == 0.0 || score.is_infinite()) && digits.any(|digit| (b'1'..=b'9').contains(digit));
    // Adding 0 turns -0 into 0.
    if is_out_of_range { Err(NOT_A_FLOAT) } else { Ok(score + 0.0) }
}

/// A fraction is rounded to 15 digits, so that 0.1 and 0.2 give 0.3.
pub(super) fn add_floats(one: f64, other: f64) -> RespResult<String> {
    let sum = one + other;
    if !sum.is_finite() {
        return Err(RespError::new("ERR increment would produce NaN or Infinity"));
    }
    // The digits count from the larger number, because a difference is no more exact than that.
    let whole_digits = one.abs().max(other.abs()).max(sum.abs()).log10().floor().max(-3.0) + 1.0;
    let decimals = (15.0 - whole_digits).max(0.0) as usize;
    let rounded: f64 = format!("{sum:.decimals$}").parse().unwrap_or(sum);
    // Adding 0 turns -0 into 0.
    Ok((rounded + 0.0).to_string())
}
