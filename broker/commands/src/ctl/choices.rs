//! The allowed values of options that several commands share.

use clap::builder::{PossibleValue, PossibleValuesParser};
use rollcall_proto::reason::DisconnectReason;

pub(crate) fn disconnect_reasons() -> PossibleValuesParser {
    PossibleValuesParser::new(DisconnectReason::ALL.iter().map(|reason| reason.as_str()))
}

pub(crate) fn policy_actions() -> PossibleValuesParser {
    PossibleValuesParser::new([
        PossibleValue::new("connect"),
        PossibleValue::new("pub").alias("publish"),
        PossibleValue::new("sub").alias("subscribe"),
        PossibleValue::new("receive"),
    ])
}
