//! What scripts and dashboards expect of Mosquitto and EMQX.

mod bridge_bit;
mod emqx_api;
mod system_topics;

/// The object has these fields with these values, and perhaps more.
#[track_caller]
fn assert_has_fields(object: &serde_json::Value, fields: &serde_json::Value) {
    for (name, value) in fields.as_object().expect("an object") {
        assert_eq!(&object[name], value, "{name} in {object}");
    }
}
