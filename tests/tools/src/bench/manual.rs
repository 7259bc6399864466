//! The tables of `docs/design/performance.md`, which one run rewrites together.

use std::path::Path;

use rollcall_testkit::doc_section;

use super::report::ComparisonReport;

/// The columns, in order. FlashMQ is left out unless it is installed.
pub const BROKERS: [&str; 5] = ["Cloud profile", "Rollcall, 3 nodes", "Rollcall", "mosquitto", "FlashMQ"];

/// One table of the page.
struct ManualTable {
    /// The name in the comment that begins its section.
    section: &'static str,
    /// The name of each workload, and its label on the page.
    workloads: &'static [(&'static str, &'static str)],
}

const TABLES: [ManualTable; 4] = [
    ManualTable {
        section: "messages",
        workloads: &[
            ("500 pairs, persistent subscribers", "Stored messages, 500 a second"),
            ("4,000 pairs, persistent subscribers", "Stored messages, 4,000 a second"),
            ("4,000 pairs", "Live messages, 4,000 a second"),
        ],
    },
    ManualTable { section: "visits", workloads: &[("A sensor wakes up, one at a time", "One visit")] },
    ManualTable {
        section: "connects",
        workloads: &[
            ("10,000 clients connect", "10,000 clients connect"),
            ("10,000 clients connect by TLS", "10,000 clients connect with TLS"),
        ],
    },
    ManualTable {
        section: "bursts",
        workloads: &[
            ("50 pairs, QoS 1, 256 B", "Live messages from 50 publishers"),
            ("100,000 messages for 20 absent sessions, QoS 1", "Stored messages, 100 in flight"),
            ("500 messages one by one for an absent session, QoS 1", "Stored messages, one at a time"),
        ],
    },
];

/// Returns whether the page shows this workload.
pub fn shows(workload: &str) -> bool {
    TABLES.iter().flat_map(|table| table.workloads).any(|(name, _)| *name == workload)
}

/// Rewrites all tables of `document`, and its description of the machine.
pub fn write(report: &ComparisonReport, document: &Path) {
    for table in TABLES {
        doc_section::rewrite(document, table.section, &report.table(table.workloads));
    }
    doc_section::rewrite(document, "machine", &report.footnotes());
}
