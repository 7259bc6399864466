//! Which topics there are below `$SYS`.

use std::time::Duration;

use serde::Deserialize;

use crate::units::duration;

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SystemTopicsSection {
    pub mosquitto: bool,
    pub emqx: bool,
    pub emqx_connected: bool,
    pub emqx_disconnected: bool,
    #[serde(deserialize_with = "duration")]
    pub interval: Duration,
}
