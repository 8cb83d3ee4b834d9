//! Plots as SVG, for the reports of benchmarks and fault campaigns. They need few elements, so no
//! plotting library is used.

#![forbid(unsafe_code)]

mod lines;
pub mod svg;
mod timeline;

pub use lines::{Panel, plot_panels};
pub use timeline::{TimelineBar, TimelineRow, plot_timeline};

/// Formats a number below 1,000 with four significant digits. Larger numbers are rounded to
/// integers, with a space between thousands.
pub fn format_number(value: f64) -> String {
    if value.abs() < 1000.0 {
        let exponent = value.abs().max(1.0).log10().floor() as usize;
        return format!("{value:.*}", 3_usize.saturating_sub(exponent));
    }
    let digits = format!("{:.0}", value.abs());
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    if value < 0.0 { format!("-{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_four_digits_or_are_rounded() {
        let formatted: Vec<String> =
            [0.0, 0.07, 9.994, 48.0, 287.4, 1_000.0, 2_200_000.4].map(format_number).to_vec();
        assert_eq!(formatted, ["0.000", "0.070", "9.994", "48.00", "287.4", "1 000", "2 200 000"]);
    }
}
