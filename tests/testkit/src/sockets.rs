//! Reads the kernel's table of TCP sockets, as a reference for what nodes report.

/// Counts the established IPv4 connections whose local end has this port. Linux only.
pub fn count_accepted_sockets(port: u16) -> usize {
    const ESTABLISHED: &str = "01";
    let table = std::fs::read_to_string("/proc/net/tcp").expect("failed to read the table of sockets");
    let suffix = format!(":{port:04X}");
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| matches!(row[..], [_, local, _, ESTABLISHED, ..] if local.ends_with(&suffix))).count()
}
