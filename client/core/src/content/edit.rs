//! An edit carries the new text as its own text, so a report can prove it.

use super::{Amendment, AmendmentKind};

pub(crate) const EDIT_PREFIX: &str = "(edited) ";

impl Amendment {
    pub(crate) fn edit(text: &str) -> (Self, String) {
        (Self::new(AmendmentKind::Edit, &[]), format!("{EDIT_PREFIX}{text}"))
    }
}
