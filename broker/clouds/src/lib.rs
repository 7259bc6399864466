//! Compatibility with the devices and event consumers of cloud brokers. Azure Event Grid's formats are in `rollcall-sinks`.

pub mod alibaba;
pub mod tencent;
