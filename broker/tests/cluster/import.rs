//! `rollcall import` with files that the tests write themselves. `interop` imports from real brokers.

mod access;
mod emqx;
mod emqx_rules;
mod emqx_schema;
mod settings;
