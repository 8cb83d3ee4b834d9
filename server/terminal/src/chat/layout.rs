//! Breaks text into the rows of a terminal.

use switchboard_process::telemetry;
use unicode_segmentation::UnicodeSegmentation as _;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

/// Stands before the draft.
const PROMPT: &str = "> ";
/// Replaces a tab, whose width would depend on its column.
const TAB: &str = "    ";

/// Replaces what could control the terminal, except line breaks.
pub(super) fn sanitize(text: &str) -> String {
    telemetry::printable(text).replace('\t', TAB)
}

/// The widths that terminals give a grapheme: that of the whole, or the sum of its characters. They
/// differ for emoji of several characters.
fn possible_widths(grapheme: &str) -> (usize, usize) {
    (grapheme.width(), grapheme.chars().filter_map(|character| character.width()).sum())
}

/// Whether all terminals break this line at the same places.
pub(super) fn has_known_width(line: &str) -> bool {
    line.graphemes(true).map(possible_widths).all(|(whole, sum)| whole == sum)
}

/// Breaks a line into at least one row. Each row fits into `columns` in all terminals.
pub(super) fn wrap(line: &str, columns: usize) -> Vec<&str> {
    let mut rows = Vec::new();
    let mut start = 0;
    let mut used = 0;
    for (offset, grapheme) in line.grapheme_indices(true) {
        let (whole, sum) = possible_widths(grapheme);
        let width = whole.max(sum);
        if used > 0 && used + width > columns {
            rows.push(&line[start..offset]);
            start = offset;
            used = 0;
        }
        used += width;
    }
    rows.push(&line[start..]);
    rows
}

/// Formats typed text as it stands behind the prompt.
pub(super) fn format_typed(text: &str) -> String {
    format!("{PROMPT}{}", indent(text))
}

fn indent(text: &str) -> String {
    sanitize(text).replace('\n', "\n  ")
}

/// The visible rows of a draft.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DraftRows {
    pub(super) rows: Vec<String>,
    pub(super) cursor_row: usize,
    /// The bytes of that row before the cursor.
    pub(super) cursor_offset: usize,
}

impl DraftRows {
    /// Lays out the text before and after the cursor. Of more than `rows_max` rows, only those
    /// around the cursor are visible.
    pub(super) fn new((before, after): (&str, &str), columns: usize, rows_max: usize) -> Self {
        let before = format_typed(before);
        // A cursor at the end of a line needs a column too.
        let room = if after.is_empty() || after.starts_with('\n') { " " } else { "" };
        let text = format!("{before}{room}{}", indent(after));
        let mut rows = Vec::new();
        let mut start = 0;
        let mut cursor = (0, 0);
        for line in text.split('\n') {
            for row in wrap(line, columns) {
                if start <= before.len() {
                    cursor = (rows.len(), before.len() - start);
                }
                start += row.len();
                rows.push(row);
            }
            start += 1;
        }
        let first = cursor.0.saturating_sub(rows_max / 2).min(rows.len().saturating_sub(rows_max));
        let rows = rows.into_iter().skip(first).take(rows_max).map(str::to_owned).collect();
        Self { rows, cursor_row: cursor.0 - first, cursor_offset: cursor.1 }
    }

    pub(super) fn before_cursor(&self) -> &str {
        self.rows.get(self.cursor_row).map_or("", |row| &row[..self.cursor_offset])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_character_is_not_split() {
        assert_eq!(wrap("a日本語e\u{301}", 4), ["a日", "本語", "e\u{301}"]);
        assert_eq!(wrap("", 4), [""]);
        assert_eq!(wrap("日本", 1), ["日", "本"]);
    }

    #[test]
    fn an_emoji_gets_the_room_that_any_terminal_gives_it() {
        let family = "👨\u{200d}👩\u{200d}👧";
        assert!(has_known_width("a日👍e\u{301}"));
        assert!(!has_known_width(family) && !has_known_width("❤\u{fe0f}"));
        assert_eq!(wrap(&format!("abc{family}"), 8), ["abc", family]);
    }

    #[test]
    fn the_cursor_after_a_full_row_is_in_the_next_row() {
        let draft = DraftRows::new(("abcd", ""), 6, 9);
        assert_eq!(
            (&draft.rows[0][..], draft.cursor_row, draft.before_cursor()),
            ("> abcd", 1, "")
        );
    }

    #[test]
    fn a_tall_draft_shows_the_rows_around_the_cursor() {
        let text = "1\n2\n3\n4\n5\n6";
        for (cursor, rows, before_cursor) in [
            (0, ["> 1", "  2", "  3"], "> "),
            (5, ["  2", "  3 ", "  4"], "  3"),
            (11, ["  4", "  5", "  6 "], "  6"),
        ] {
            let draft = DraftRows::new(text.split_at(cursor), 10, 3);
            assert_eq!(draft.rows, rows);
            assert_eq!(draft.before_cursor(), before_cursor);
        }
    }
}
