//! The table of a pane, as text.

/// How a row is highlighted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowStyle {
    Normal,
    /// The node, shard or move in this row has a fault.
    Alarm,
    /// There was no answer, so the row shows the last known values.
    Stale,
}

/// The table of a pane. A narrow terminal cuts off the last columns, so the most important come
/// first.
#[derive(Debug)]
pub(super) struct PaneContent {
    pub(super) header: Vec<&'static str>,
    pub(super) rows: Vec<(RowStyle, Vec<String>)>,
}
