//! Notices that tell the user about changes to their account and their contacts.

use std::path::Path;

use switchboard_messenger::MessengerEvent;
use switchboard_output::format::{format_device, format_user, quote_argument};

use super::EncryptedDevice;

impl EncryptedDevice {
    /// The notice about an event; `None` if the user need not know about it.
    pub(super) fn format_notice(&self, event: &MessengerEvent) -> Option<String> {
        Some(match event {
            MessengerEvent::WaitingForKeys { user } => {
                let user = format_user(user);
                format!("{user} has no device that encrypts: the message is sent when there is one")
            }
            MessengerEvent::DevicesAdded { user, devices } => {
                format!("{} has a new device: {}", format_user(user), format_numbers(devices))
            }
            MessengerEvent::DevicesRemoved { user, devices } => {
                format!("{} has removed a device: {}", format_user(user), format_numbers(devices))
            }
            MessengerEvent::KeyChanged { user } => key_changed_notice(user),
            MessengerEvent::InvalidKeys { user, reason } => {
                format!("ignored invalid keys of {}: {reason}", format_user(user))
            }
            MessengerEvent::Forged { from_user } => {
                format!("ignored a forged message: {} did not write it", format_user(from_user))
            }
            MessengerEvent::Unreadable { from_user, reason } => {
                format!("a message from {} cannot be read: {reason}", format_user(from_user))
            }
            MessengerEvent::UpdateNeeded { from_user } => {
                format!("a message from {} needs a newer release", format_user(from_user))
            }
            MessengerEvent::NotLinked { code, is_number_taken } if !self.is_joining => {
                let user = self.messenger.user();
                not_linked_notice(user, self.device, &self.data, code, *is_number_taken)
            }
            MessengerEvent::BackupFound { .. } if !self.is_joining => {
                format!(
                    "{} has a backup, which the recovery key opens",
                    format_user(self.messenger.user())
                )
            }
            MessengerEvent::Linked => "this device belongs to the account".to_owned(),
            MessengerEvent::Removed => "this device was removed from the account".to_owned(),
            MessengerEvent::History { device, messages, total, .. } => {
                format!("device {device} has {messages} of {total} earlier messages")
            }
            MessengerEvent::WrongClock { ahead_ms } => wrong_clock_notice(*ahead_ms),
            MessengerEvent::WaitingForConfirmation { user } => {
                let user = format_user(user);
                format!(
                    "earlier messages to {user} wait until you confirm the new key (/confirm in a chat)"
                )
            }
            MessengerEvent::GapOpened { conversation } => {
                format!(
                    "messages with {} are missing, and were requested",
                    format_user(conversation)
                )
            }
            MessengerEvent::CatchingUp { reason } => {
                format!("looking for missed messages: {reason}")
            }
            MessengerEvent::AccessRefused { reason } => {
                format!("a block was not changed: {reason}")
            }
            MessengerEvent::ReportDelayed { user, reason } => {
                format!("the report about {} waits: {reason}", format_user(user))
            }
            _ => return None,
        })
    }
}

/// Tells the user how to link a new device. `number` is its device number, and `data` is its
/// directory.
fn not_linked_notice(
    user: &[u8],
    number: u16,
    data: &Path,
    code: &str,
    is_number_taken: bool,
) -> String {
    let this_device = quote_argument(&format_device(user, number.into()));
    let data = quote_argument(&data.display().to_string());
    let user = format_user(user);
    // The suggested command must run on a device whose number differs from the new device's.
    let other_device = match number {
        1 => format!("{user}/DEV"),
        _ => user.clone(),
    };
    let other_device = quote_argument(&other_device);
    let warning = if is_number_taken {
        format!(
            "\n  {user} has another device with the number {number}, which this one would replace. \
             If it is not lost, start again with another number and an empty directory"
        )
    } else {
        String::new()
    };
    format!(
        "this device does not belong to the account of {user} yet.{warning}\n  \
         On another device of {user}, type `/link` and the code in a chat, or run this with the \
         directory of that device:\n  \
         switchboard device --as {other_device} --data DIR link {code}\n  \
         If all other devices are lost:\n  \
         switchboard device --as {this_device} --data {data} reset\n  \
         With a recovery key, use `restore --recovery-key KEY` instead: it keeps the history"
    )
}

/// Tells the user to check the new key of a contact.
pub(super) fn key_changed_notice(user: &[u8]) -> String {
    let user = format_user(user);
    format!(
        "the key of {user} has changed: compare your safety number with {user} (/safety in a chat), then /confirm"
    )
}

fn wrong_clock_notice(ahead_ms: i64) -> String {
    let difference = match (ahead_ms.unsigned_abs() + 30_000) / 60_000 {
        minutes @ ..120 => format!("{minutes} minutes"),
        minutes @ ..2_880 => format!("{} hours", (minutes + 30) / 60),
        minutes => format!("{} days", (minutes + 720) / 1_440),
    };
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "the clock of this device is {difference} {direction} the gateway's: set it, or your \
         messages show wrong times"
    )
}

fn format_numbers(numbers: &[u16]) -> String {
    let numbers: Vec<String> = numbers.iter().map(u16::to_string).collect();
    numbers.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_new_device_names_one_that_can_link_it() {
        let notice = |number, is_number_taken| {
            not_linked_notice(b"bob", number, Path::new("./new"), "CODE", is_number_taken)
        };
        for is_number_taken in [false, true] {
            assert!(notice(1, is_number_taken).contains("--as bob/DEV --data DIR link CODE"));
            assert!(notice(2, is_number_taken).contains("--as bob --data DIR link CODE"));
            let advice = "another number and an empty directory";
            assert_eq!(notice(2, is_number_taken).contains(advice), is_number_taken);
        }
        assert!(notice(2, true).contains("--as bob/2 --data ./new reset"));
    }

    #[test]
    fn a_wrong_clock_is_named_with_its_difference() {
        for (ahead_ms, difference) in [
            (359_990, "6 minutes ahead of"),
            (-7_199_990, "2 hours behind"),
            (365 * 86_400_000 - 10, "365 days ahead of"),
            (i64::MIN, "days behind"),
        ] {
            assert!(wrong_clock_notice(ahead_ms).contains(difference), "{ahead_ms}");
        }
    }
}
