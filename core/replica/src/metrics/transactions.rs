//! Metrics of transactions.

use metrics::{Counter, Gauge, Histogram, Unit, counter, gauge, histogram};

#[derive(Clone)]
pub struct TransactionMetrics {
    pub committed: Counter,
    pub repeated: Counter,
    pub cancelled: Counter,
    pub conflict: Counter,
    pub failed: Counter,
    pub unknown: Counter,
    pub retries: Counter,
    pub wounds: Counter,
    pub duration_seconds: Histogram,
    pub intents: Gauge,
    pub oldest_intent_seconds: Gauge,
}

impl TransactionMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        let outcome = |outcome: &'static str| {
            counter!(description: "transactions that this node has coordinated; failed ones had no effect, and repeated ones had already committed",
                unit: Unit::Count, "rondel_core_transactions_total", "outcome" => outcome)
        };
        Self {
            committed: outcome("committed"),
            repeated: outcome("repeated"),
            cancelled: outcome("cancelled"),
            conflict: outcome("conflict"),
            failed: outcome("failed"),
            unknown: outcome("unknown"),
            retries: counter!(description: "attempts at transactions that followed a conflict or a timeout", unit: Unit::Count, "rondel_core_transaction_retries_total"),
            wounds: counter!(description: "attempts that this node has aborted for an older transaction or a snapshot",
                unit: Unit::Count, "rondel_core_transaction_wounds_total"),
            duration_seconds: histogram!(description: "duration of transactions, including their retries",
                unit: Unit::Seconds, "rondel_core_transaction_duration_seconds"),
            intents: gauge!(description: "keys on this node that transactions have locked", unit: Unit::Count, "rondel_core_transaction_intents"),
            oldest_intent_seconds: gauge!(description: "how long this node has seen its oldest lock",
                unit: Unit::Seconds, "rondel_core_transaction_oldest_intent_seconds"),
        }
    }
}
