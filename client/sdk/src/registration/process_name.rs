//! The name under which a process registers.
//!
//! A registration ends the previous incarnation of its name. If two processes are configured with
//! one name by mistake, each would end the other's incarnation again and again, and disconnect its
//! devices. So the process that was replaced adds its address to its name.

use switchboard_api::limits::NAME_BYTES_MAX;

/// The name of a process. It changes after each conflict.
#[derive(Debug)]
pub(super) struct ProcessName {
    configured: String,
    address: String,
    conflicts: u32,
}

impl ProcessName {
    pub(super) fn new(configured: &str, address: &str) -> Self {
        Self { configured: configured.to_owned(), address: address.to_owned(), conflicts: 0 }
    }

    /// The name to register. A name that is too long is truncated at the front, because the suffix
    /// makes it unique.
    pub(super) fn current(&self) -> String {
        let name = match self.conflicts {
            0 => return self.configured.clone(),
            1 => format!("{}@{}", self.configured, self.address),
            n => format!("{}@{}#{n}", self.configured, self.address),
        };
        let start = (name.len().saturating_sub(NAME_BYTES_MAX)..)
            .find(|start| name.is_char_boundary(*start))
            .unwrap_or_default();
        name[start..].to_owned()
    }

    /// Records that the process at `other` has the current name too, and changes the name. Returns
    /// the text of the alarm.
    pub(super) fn resolve_conflict(&mut self, other: &str) -> String {
        let taken = self.current();
        self.conflicts += 1;
        format!(
            "two processes have the name `{taken}`: this one, now registered as `{}`, and the one \
             at {other}. Give each its own `name` and restart it",
            self.current()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_conflict_gives_another_valid_name() {
        let mut name = ProcessName::new("gateway-1", "10.0.0.2:7415");
        assert_eq!(name.current(), "gateway-1");
        let alarm = name.resolve_conflict("10.0.0.1:7415");
        assert!(alarm.contains("`gateway-1`") && alarm.contains("10.0.0.1:7415"), "{alarm}");
        assert_eq!(name.current(), "gateway-1@10.0.0.2:7415");
        name.resolve_conflict("10.0.0.1:7415");
        assert_eq!(name.current(), "gateway-1@10.0.0.2:7415#2");

        let mut long = ProcessName::new(&"é".repeat(32), "10.0.0.2:7415");
        long.resolve_conflict("10.0.0.1:7415");
        assert!(
            long.current().len() <= NAME_BYTES_MAX && long.current().ends_with("é@10.0.0.2:7415")
        );
    }
}
