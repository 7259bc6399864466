//! The program still offers the interfaces of the releases in `tests/released/`, and opens their data directories.

mod data;
mod interface;
