//! `rumqttd PORT IN_FLIGHT`: runs rumqttd for the broker comparison, with its shipped settings except for the message
//! size and in-flight limits.

fn main() {
    let mut arguments = std::env::args().skip(1);
    let port = arguments.next().expect("missing argument PORT");
    let in_flight = arguments.next().expect("missing argument IN_FLIGHT");
    let config = format!(
        "id = 0\n\
         [router]\nid = 0\nmax_connections = 20010\nmax_outgoing_packet_count = 200\n\
         max_segment_size = 104857600\nmax_segment_count = 10\n\
         [v4.1]\nname = \"v4-1\"\nlisten = \"127.0.0.1:{port}\"\nnext_connection_delay_ms = 1\n\
         [v4.1.connections]\nconnection_timeout_ms = 60000\nmax_payload_size = 262144\n\
         max_inflight_count = {in_flight}\ndynamic_filters = true\n"
    );
    let config = toml::from_str(&config).expect("failed to parse the configuration");
    rumqttd::Broker::new(config).start().expect("failed to run rumqttd");
}
