//! What a campaign has observed, and its report.

mod guarantee;
mod html;
mod journal;
mod record;
mod summary;

pub use guarantee::Guarantee;
pub(super) use html::render_report;
pub use journal::SeedJournal;
pub use record::SeedRecord;
pub(super) use summary::CampaignSummary;
