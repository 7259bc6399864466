//! The program opens the data and the backups of all releases in `tests/released/`, and offers the latest one's interfaces.

mod data;
mod interface;
