//! The lines of both directions, without input or output.

mod ascii_json;
pub(crate) mod cause;
pub(crate) mod command;
pub(crate) mod event;
mod fields;
mod parser;

pub use parser::{LineParser, ParsedLine};
