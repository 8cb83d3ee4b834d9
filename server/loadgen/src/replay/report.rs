//! The report of a replay, in JSON and human-readable form, and its pass/fail verdict.

use serde::Serialize;

use crate::checker::{FaultOccurrences, MessageCounts, MessageFault};
use crate::load::LatencySummary;
use crate::{ReportRows, RunReport};

/// The report. Field names are JSON keys. Programs read them, so fields may be added, but not
/// renamed or removed.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ReplayReport {
    /// Messages of the corpus.
    pub messages: u64,
    /// Messages accepted: they are durable.
    pub accepted: u64,
    /// Messages shown to their recipient.
    pub delivered: u64,
    /// Messages accepted but never shown.
    pub lost: u64,
    /// Messages shown after a later message of the same sender and recipient.
    pub out_of_order: u64,
    /// Messages shown again.
    pub shown_twice: u64,
    /// Messages shown with the wrong body or sender.
    pub body_mismatches: u64,
    /// The sum of `repeats_dropped` and `duplicates_answered`.
    pub repeats: u64,
    /// Repeated deliveries that devices dropped.
    pub repeats_dropped: u64,
    /// Resent messages that the store recognised as duplicates.
    pub duplicates_answered: u64,
    /// Repeated receipts that devices dropped.
    pub receipt_repeats: u64,
    /// Sends written to a connection more than once.
    pub resends: u64,
    /// Messages whose sender got a *delivered* receipt. A *read* receipt counts too, because it
    /// implies a *delivered* receipt.
    pub receipts_delivered: u64,
    /// Messages whose sender got a *read* receipt.
    pub receipts_read: u64,
    /// Delivered messages without a *delivered* receipt.
    pub receipts_delivered_missing: u64,
    /// Read messages without a *read* receipt.
    pub receipts_read_missing: u64,
    /// Receipts from or for the wrong user, or for a message that was not delivered or not read.
    pub receipts_wrong: u64,
    /// Messages shown to the wrong user.
    pub misdelivered: u64,
    /// Messages refused permanently.
    pub refused: u64,
    /// Messages submitted but neither accepted nor refused.
    pub unaccepted: u64,
    /// Deliveries and receipts for messages that this replay did not send.
    pub strangers: u64,
    /// Share of the time that users were offline. The measurement ends when the last message is
    /// submitted.
    pub offline_fraction: f64,
    /// Messages whose recipient was offline while they were sent.
    pub enqueued_offline: u64,
    /// Connections, except the first connection of each user.
    pub reconnects: u64,
    /// Length of the replay.
    pub seconds: f64,
    /// Time from the last submission to the end of the replay. Included in `seconds`.
    pub drain_seconds: f64,
    /// Time from submission to acceptance. Includes the time that the sender was offline.
    pub sent_ms: LatencySummary,
    /// Time from submission to delivery, for recipients who were connected all the time. Includes
    /// the time that the sender was offline before the acceptance.
    pub delivered_ms: LatencySummary,
    /// Time from submission to the *delivered* receipt, if the sender and the recipient were
    /// connected all the time.
    pub receipt_ms: LatencySummary,
    /// Users, each with one device.
    pub users: u64,
    /// Conversations of the corpus.
    pub conversations: u64,
    /// The seed of all random choices.
    pub seed: u64,
    /// The factor by which pauses were shortened.
    pub speedup: f64,
    /// Whether everything arrived within the drain timeout.
    pub drained: bool,
    /// Whether there are no `failures`.
    pub passed: bool,
    /// A description of each failure.
    pub failures: Vec<String>,
}

impl ReplayReport {
    /// Adds counts and faults, and decides whether the replay has passed.
    pub(super) fn add_results(
        mut self,
        counts: MessageCounts,
        faults: &[(MessageFault, FaultOccurrences)],
        repeats_required: bool,
    ) -> ReplayReport {
        let count = |wanted: MessageFault| {
            let found = faults.iter().find(|(fault, _)| *fault == wanted);
            found.map_or(0, |(_, occurrences)| occurrences.count)
        };
        self.accepted = counts.accepted;
        self.delivered = counts.delivered;
        self.receipts_delivered = counts.receipts_delivered;
        self.receipts_read = counts.receipts_read;
        self.strangers = counts.unknown;
        self.refused = counts.refused;
        self.lost = count(MessageFault::Lost);
        self.out_of_order = count(MessageFault::OutOfOrder);
        self.shown_twice = count(MessageFault::DeliveredTwice);
        self.body_mismatches = count(MessageFault::Altered);
        self.receipts_delivered_missing = count(MessageFault::DeliveredReceiptMissing);
        self.receipts_read_missing = count(MessageFault::ReadReceiptMissing);
        self.receipts_wrong = count(MessageFault::ReceiptWrong);
        self.misdelivered = count(MessageFault::Misdelivered);
        self.unaccepted = count(MessageFault::Unaccepted);
        self.repeats = self.repeats_dropped + self.duplicates_answered;
        self.failures.extend(faults.iter().map(|(fault, occurrences)| {
            format!("{fault}: {} ({})", occurrences.count, occurrences.examples.join("; "))
        }));
        if counts.submitted < self.messages {
            let missing = self.messages - counts.submitted;
            self.failures.push(format!("{missing} messages were never submitted"));
        }
        if !self.drained {
            self.failures.push("not everything arrived within the drain timeout".to_owned());
        }
        if repeats_required && self.repeats == 0 {
            let message =
                "nothing was repeated: no message was in flight when processes were killed";
            self.failures.push(message.to_owned());
        }
        self.passed = self.failures.is_empty();
        self
    }
}

impl RunReport for ReplayReport {
    fn faults(&self) -> Option<String> {
        let failures = || format!("the replay failed:\n  {}", self.failures.join("\n  "));
        (!self.passed).then(failures)
    }

    fn rows(&self) -> ReportRows {
        let mut rows = Vec::new();
        let mut row = |label: &str, value: String| rows.push((label.to_owned(), value));
        row("messages", self.messages.to_string());
        row("users, conversations", format!("{}, {}", self.users, self.conversations));
        row("accepted", self.accepted.to_string());
        row("delivered", self.delivered.to_string());
        row("lost", self.lost.to_string());
        row("out of order", self.out_of_order.to_string());
        row("delivered twice", self.shown_twice.to_string());
        row("altered", self.body_mismatches.to_string());
        row(
            "delivered receipts (missing)",
            format!("{} ({})", self.receipts_delivered, self.receipts_delivered_missing),
        );
        row(
            "read receipts (missing)",
            format!("{} ({})", self.receipts_read, self.receipts_read_missing),
        );
        row(
            "repeated deliveries, repeated sends",
            format!("{}, {}", self.repeats_dropped, self.duplicates_answered),
        );
        row("share of time offline", format!("{:.3}", self.offline_fraction));
        row("sent to offline users", self.enqueued_offline.to_string());
        row("reconnects", self.reconnects.to_string());
        row("until accepted, ms", self.sent_ms.to_string());
        row("until delivered, ms", self.delivered_ms.to_string());
        row(
            "seconds (after the last message)",
            format!("{:.1} ({:.1})", self.seconds, self.drain_seconds),
        );
        row("result", if self.passed { "passed" } else { "FAILED" }.to_owned());
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn correct_run() -> (ReplayReport, MessageCounts) {
        let report = ReplayReport { messages: 2, drained: true, ..ReplayReport::default() };
        let counts =
            MessageCounts { submitted: 2, accepted: 2, delivered: 2, ..MessageCounts::default() };
        (report, counts)
    }

    #[test]
    fn a_correct_run_passes() {
        let (report, counts) = correct_run();
        assert!(report.add_results(counts, &[], false).passed);
    }

    #[test]
    fn a_fault_an_incomplete_drain_or_an_unsubmitted_message_fails() {
        let (report, counts) = correct_run();
        let occurrences = FaultOccurrences { count: 3, examples: vec!["message 7".into()] };
        let judged =
            report.clone().add_results(counts, &[(MessageFault::Lost, occurrences)], false);
        assert!(!judged.passed);
        assert_eq!(judged.lost, 3);
        assert!(judged.failures[0].contains("message 7"));
        let undrained = ReplayReport { drained: false, ..report.clone() };
        assert!(!undrained.add_results(counts, &[], false).passed);
        assert!(!report.add_results(MessageCounts { submitted: 1, ..counts }, &[], false).passed);
    }

    #[test]
    fn repeats_can_be_required() {
        let (report, counts) = correct_run();
        assert!(!report.clone().add_results(counts, &[], true).passed);
        let repeated = ReplayReport { duplicates_answered: 1, ..report };
        assert!(repeated.add_results(counts, &[], true).passed);
    }

    #[test]
    fn programs_find_the_documented_json_keys() {
        let json = serde_json::to_value(ReplayReport::default()).unwrap();
        for field in [
            "messages",
            "accepted",
            "delivered",
            "lost",
            "out_of_order",
            "shown_twice",
            "body_mismatches",
            "repeats",
            "receipts_delivered",
            "receipts_read",
            "offline_fraction",
            "enqueued_offline",
            "reconnects",
            "seconds",
            "sent_ms",
            "delivered_ms",
        ] {
            assert!(json.get(field).is_some(), "{field}");
        }
        for quantile in ["p50", "p99", "p999"] {
            assert!(json["sent_ms"].get(quantile).is_some_and(serde_json::Value::is_number));
        }
    }
}
