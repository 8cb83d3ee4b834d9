//! Plots as SVG: bars for the entries of a report, lines for values over time. They need few
//! elements, so no plotting library is used.

mod bars;
mod lines;
mod storm;
mod svg;
mod timeline;

pub use bars::plot_entries;
pub use lines::{HorizontalLine, Panel, plot_panels};
pub use storm::{PlottedStorm, plot_storm};
pub(crate) use svg::escape;
pub use timeline::{TimelineBar, TimelineRow, plot_timeline};
