//! The keys of what devices of Alibaba Cloud's IoT platform get from the broker.

use super::super::key::{KeySpec, bytes, count, key, ms};
use super::super::units::{DAY, GIB, KIB, MINUTE, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key(
        "devices.calls",
        count(1, 1_000_000),
        "10000",
        "How many requests to devices (`POST /api/v1/rrpc`) may wait for their responses on one node. Further ones \
         are refused.",
    ),
    key(
        "devices.reports",
        count(1, 1_000_000),
        "16384",
        "How many reports that devices send about their firmware may wait on one node until they are stored. Further \
         ones are dropped and counted.",
    ),
    key(
        "devices.replies",
        ValueType::Bool,
        "true",
        "Whether nodes answer devices as the platform does: what they post (`…/post_reply`), the time (`/ext/ntp/…`), \
         and gateways that log in other devices. Set this to `false` if your own programs do that.",
    ),
    key("devices.firmware_size", bytes(KIB, 64 * GIB), "512MiB", "The largest firmware that can be uploaded."),
    key(
        "devices.firmware_url",
        ms(MINUTE, 30 * DAY),
        "24h",
        "How long the URL is valid that a device gets for its firmware.",
    ),
    key(
        "devices.upgrade_timeout",
        ms(SECOND, 30 * DAY),
        "1h",
        "How long a device may be silent after it was notified about new firmware. After that, its upgrade counts as \
         failed.",
    ),
];
