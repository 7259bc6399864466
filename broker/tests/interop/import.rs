//! `rollcall import` from a real Mosquitto, and from an EMQX export whose tables Erlang has written.

mod differential;
mod emqx;
mod mosquitto;
mod pki;
mod tls;
