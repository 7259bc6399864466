//! Black-box tests of the session state machine, with one module per operation.

#[cfg(test)]
mod authentication;
#[cfg(test)]
mod connect;
#[cfg(test)]
mod deliver;
#[cfg(test)]
mod devices;
#[cfg(test)]
mod end;
#[cfg(test)]
mod harness;
#[cfg(test)]
mod inbox;
#[cfg(test)]
mod invariants;
mod limits;
#[cfg(test)]
mod packet_size;
#[cfg(test)]
mod publish;
#[cfg(test)]
mod request;
#[cfg(test)]
mod timers;
