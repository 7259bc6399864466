//! Compatibility with scripts and dashboards that were written for Mosquitto or EMQX.

mod bridge_bit;
mod emqx_api;
mod system_topics;

/// Asserts that `object` has all of `fields` with the same values. It may have more.
#[track_caller]
fn assert_has_fields(object: &serde_json::Value, fields: &serde_json::Value) {
    for (name, value) in fields.as_object().expect("expected a JSON object") {
        assert_eq!(&object[name], value, "{name} in {object}");
    }
}
