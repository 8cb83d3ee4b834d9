//! Completes a run and checks its final state.

use super::{super::bounds::InjectedBug, ClusterModel};

impl ClusterModel<'_> {
    /// Delivers everything in flight, connects the device, and checks that nothing was lost.
    pub(in crate::model_check) fn complete(&mut self) {
        if self.looked_up.is_some() {
            self.store_message();
        }
        while !self.unpushed.is_empty() {
            self.push_message(0);
        }
        self.receive_all();
        for gateway in 0..self.gateways.len() {
            if !self.gateways[gateway].holds_lease {
                self.end_incarnation(gateway);
            }
        }
        self.receive_all();
        // The device may have been redirected, or may never have connected.
        for _ in 0..3 {
            let current = self.current_connection;
            if current.is_none_or(|index| !self.connections[index].is_open) {
                self.connect(0);
                self.receive_all();
            }
        }
        self.ack_repeatedly();
        if !self.has_chat_died {
            self.check_all_shown("although no chat died");
        }
        if self.bug != Some(InjectedBug::NoReconciliation) {
            self.reconcile();
            self.ack_repeatedly();
        }
        self.check_all_shown("despite reconciliation");
        if self.bug != Some(InjectedBug::NoReceiptTimeout) {
            self.time_out_receipts();
            self.receive_all();
        }
        self.check_all_removed();
    }

    /// Acknowledges in several rounds, because the small window lets only a few messages through in
    /// each round.
    fn ack_repeatedly(&mut self) {
        for _ in 0..20 {
            self.ack();
            self.receive_all();
            self.store_receipts_at_sender();
            self.receive_all();
        }
    }

    fn check_all_shown(&mut self, circumstance: &str) {
        let missing: Vec<u8> = (0..self.accepted).filter(|n| !self.shown.contains(n)).collect();
        if !missing.is_empty() {
            let shown = &self.shown;
            let violation = format!("messages {missing:?} lost {circumstance}; shown: {shown:?}");
            self.report_violation(violation);
        }
    }

    /// Checks that the mailbox is empty and that each message has a receipt. Call this after all
    /// messages are acknowledged.
    fn check_all_removed(&mut self) {
        let remaining = self.store.mailbox_seqs(&self.bob);
        if !remaining.is_empty() {
            self.report_violation(format!("acknowledged seqs {remaining:?} were not removed"));
        }
        if let Some(number) = (0..self.accepted).find(|number| !self.has_receipt(*number)) {
            self.report_violation(format!("message {number} has no receipt"));
        }
    }

    fn receive_all(&mut self) {
        // A correct run stays far below this bound, because resends start only after minutes of
        // model time.
        for _ in 0..10_000 {
            if self.in_flight.is_empty() {
                return;
            }
            let message = self.in_flight.remove(0);
            self.receive(message);
        }
        self.report_violation("the processes never stop sending messages".to_owned());
    }
}
