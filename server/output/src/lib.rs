//! What the commands print: results on standard output, and errors with advice on standard error.

#![forbid(unsafe_code)]

mod error;
pub mod format;
mod waits;

use std::fmt::Display;
use std::io::Write;
use std::path::Path;

use clap::ValueEnum;
use comfy_table::{Row, Table};
use indicatif::ProgressStyle;
use serde::Serialize;
use switchboard_process::telemetry;

pub use self::error::{CommandError, ErrorContext};
pub use self::waits::{wait_and_explain, wait_for, wait_with_progress};

/// The format of results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Tables for people
    Table,
    /// JSON for programs
    // JavaScript rounds numbers above 2^53. Positions may be higher, so results also contain each
    // position as a string, under a key that ends with `_str`.
    Json,
}

impl OutputFormat {
    /// Prints a result; `text` formats it for people, usually as a table.
    pub fn print<T: Serialize, D: Display>(
        self,
        result: &T,
        text: impl FnOnce(&T) -> D,
    ) -> Result<(), CommandError> {
        let text = match self {
            OutputFormat::Table => text(result).to_string(),
            OutputFormat::Json => escape_json(serde_json::to_string_pretty(result)?),
        };
        print_line(&text)
    }

    /// Prints a list as a JSON array, or as a table with one row per item.
    pub fn print_list<T: Serialize, R: Into<Row>>(
        self,
        columns: impl Into<Row>,
        items: impl IntoIterator<Item = (T, R)>,
    ) -> Result<(), CommandError> {
        let (objects, rows): (Vec<T>, Vec<R>) = items.into_iter().unzip();
        self.print(&objects, |_| {
            let mut table = table(columns);
            table.add_rows(rows);
            table
        })
    }

    /// Prints a result whose table has a single row.
    pub fn print_row(
        self,
        result: &impl Serialize,
        columns: impl Into<Row>,
        row: impl Into<Row>,
    ) -> Result<(), CommandError> {
        self.print(result, |_| {
            let mut table = table(columns);
            table.add_row(row);
            table
        })
    }
}

/// Prints a line without control characters. If the reader has closed the pipe, the returned error
/// makes the command exit silently.
pub fn print_line(text: &str) -> Result<(), CommandError> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", telemetry::printable(text))
        .and_then(|()| out.flush())
        .map_err(|error| CommandError::write_output(&error))
}

/// Prints `object` as one line of JSON lines output.
pub fn print_json_line<T: Serialize>(object: &T) -> Result<(), CommandError> {
    print_line(&escape_json(serde_json::to_string(object)?))
}

/// Escapes the unprintable characters that JSON permits unescaped. They can occur only inside
/// strings, so the result is still valid JSON.
fn escape_json(json: String) -> String {
    if !json.contains(telemetry::is_unprintable) {
        return json;
    }
    let mut escaped = String::new();
    for character in json.chars() {
        if telemetry::is_unprintable(character) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Writes an object to a file as JSON.
pub fn write_json_file(path: &Path, object: &impl Serialize) -> Result<(), CommandError> {
    let text = serde_json::to_string_pretty(object)?;
    std::fs::write(path, format!("{text}\n"))
        .context(format_args!("cannot write {}", path.display()))
}

/// The style of a progress bar. Bars are drawn on standard error, and only if that is a terminal.
pub fn progress_style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// Makes a value that is written as a JSON object: `object! { node_id, state: "up" }`. It is a
/// struct, so each field keeps the type of its value.
#[macro_export]
macro_rules! object {
    ($($field:ident $(: $value:expr)?),* $(,)?) => {{
        #[allow(non_camel_case_types, reason = "the type of a field is named like the field")]
        let object = {
            #[derive(serde::Serialize)]
            struct Object<$($field),*> {
                $($field: $field),*
            }
            Object { $($field $(: $value)?),* }
        };
        object
    }};
}

/// Builds a table row by converting each value to a string.
#[macro_export]
macro_rules! row {
    ($($cell:expr),* $(,)?) => { [$($cell.to_string()),*] };
}

/// An empty table with these columns.
pub fn table(columns: impl Into<Row>) -> Table {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::UTF8_HORIZONTAL_ONLY);
    table.set_header(columns);
    table
}

/// Formats `table`, followed by the alarms.
pub fn with_alarms(table: &Table, alarms: impl IntoIterator<Item = String>) -> String {
    let mut text = table.to_string();
    for alarm in alarms {
        text += &format!("\nalarm: {}", telemetry::printable_line(&alarm));
    }
    text
}

/// A table with a label and a value in each row.
pub fn report_table(title: &str, rows: Vec<(String, String)>) -> Table {
    let mut table = table(["", title]);
    table.add_rows(rows.into_iter().map(|(label, value)| [label, value]));
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_control_characters_as_escapes() {
        let text = "a\u{9b}2J\u{7f}é\u{202e}";
        let json = escape_json(serde_json::to_string_pretty(&[text]).unwrap());
        assert_eq!(json, "[\n  \"a\\u009b2J\\u007fé\\u202e\"\n]");
        assert_eq!(serde_json::from_str::<Vec<String>>(&json).unwrap(), [text]);
    }
}
