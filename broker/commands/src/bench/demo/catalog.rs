//! What the demo consists of: two plants, electricity meters, trucks, and the services that consume their messages.

use std::time::Duration;

use rand::{random_bool, random_range};
use rollcall_proto::packet::QoS;
use serde_json::{Value, json};

use super::client::{ClientProfile, Connectivity, Telemetry};

const METER_READINGS_FILTER: &str = "meters/+/reading";
const TRAFFIC_REPORT_TOPIC: &str = "fleet/traffic";
/// Each tenant has a user of the same name.
const TENANTS: [&str; 2] = ["greenhouse", "orchard"];
const TENANT_PASSWORD: &str = "demo";

/// Returns the tenants, groups and sinks of the demo: for each, its path below `/api/v1/` and the body of its PUT request.
pub fn demo_resources() -> Vec<(&'static str, Value)> {
    vec![
        ("presence-groups/berlin", json!({ "client_id": "berlin-*" })),
        ("presence-groups/lyon", json!({ "client_id": "lyon-*" })),
        ("presence-groups/meters", json!({ "client_id": "meter-*" })),
        ("presence-groups/trucks", json!({ "client_id": "truck-*", "grace": "30s" })),
        ("shared-groups/billing", json!({ "filter": METER_READINGS_FILTER, "strategy": "client" })),
        ("tenants/greenhouse", json!({ "max_connections": 10, "publish_rate": 50, "max_retained_messages": 100 })),
        ("tenants/orchard", json!({ "max_connections": 8, "max_queued_bytes": "16MiB" })),
        ("users/greenhouse", json!({ "password": TENANT_PASSWORD, "tenant": "greenhouse" })),
        ("users/orchard", json!({ "password": TENANT_PASSWORD, "tenant": "orchard" })),
        ("sinks/event-archive", json!({ "type": "file" })),
    ]
}

/// Returns all clients in the order in which they first connect: consumers before the devices that publish to them.
pub(super) fn client_profiles() -> Vec<ClientProfile> {
    let mut profiles = services();
    profiles.push(chatty_gateway());
    profiles.extend((1..=60).map(|number| machine("berlin", "pump", number, pump_reading)));
    profiles.extend((1..=30).map(|number| machine("berlin", "valve", number, valve_reading)));
    profiles.extend((1..=25).map(|number| machine("lyon", "pump", number, pump_reading)));
    profiles.extend((1..=35).map(|number| machine("lyon", "conveyor", number, conveyor_reading)));
    profiles.extend((1..=100).map(meter));
    // The overview lists the clients that dropped out last, and only trucks have queues to show.
    profiles.extend((1..=40).map(truck));
    profiles.push(ClientProfile { client_id: "north-8".to_owned(), username: "pump".to_owned(), ..Default::default() });
    profiles
}

/// Returns the clients of the tenants, which use the same ids and topics.
pub(super) fn tenant_client_profiles() -> Vec<ClientProfile> {
    let sensor = |tenant: &str, number: u32| ClientProfile {
        client_id: format!("soil-{number}"),
        username: tenant.to_owned(),
        password: Some(TENANT_PASSWORD),
        status_topic: Some(format!("beds/{number}/status")),
        subscriptions: vec![(format!("beds/{number}/set"), QoS::AtLeastOnce)],
        telemetry: Some(Telemetry {
            topic: format!("beds/{number}/moisture"),
            qos: QoS::AtMostOnce,
            interval: Duration::from_secs(3),
            payload: || json!({ "percent": random_range(20..60) }),
        }),
        ..ClientProfile::default()
    };
    let controller = |tenant: &str| ClientProfile {
        client_id: "irrigation".to_owned(),
        username: tenant.to_owned(),
        password: Some(TENANT_PASSWORD),
        subscriptions: vec![("beds/#".to_owned(), QoS::AtMostOnce)],
        ..ClientProfile::default()
    };
    let mut profiles = Vec::new();
    for tenant in TENANTS {
        profiles.push(controller(tenant));
        profiles.extend((1..=4).map(|number| sensor(tenant, number)));
    }
    profiles
}

fn services() -> Vec<ClientProfile> {
    let service = |client_id: &str, username: &str, filter: &str, qos| ClientProfile {
        client_id: client_id.to_owned(),
        username: username.to_owned(),
        subscriptions: vec![(filter.to_owned(), qos)],
        ..ClientProfile::default()
    };
    let traffic_reports = Telemetry {
        topic: TRAFFIC_REPORT_TOPIC.to_owned(),
        qos: QoS::AtLeastOnce,
        interval: Duration::from_secs(8),
        payload: || json!({ "road": format!("A{}", random_range(1..10)), "delay_min": random_range(5..45) }),
    };
    // This truck is mostly offline, so its orders wait in its queue.
    let orders = Telemetry {
        topic: "fleet/orders/truck-040".to_owned(),
        qos: QoS::AtLeastOnce,
        interval: Duration::from_secs(20),
        payload: || json!({ "command": "pick_up", "dock": random_range(1..10) }),
    };
    let mut services = vec![
        service("historian", "scada", "plant/#", QoS::AtMostOnce),
        service("status-board", "scada", "plant/+/+/status", QoS::AtMostOnce),
        service("outage-monitor", "metering", "meters/+/status", QoS::AtMostOnce),
        ClientProfile {
            telemetry: Some(traffic_reports),
            ..service("dispatch", "logistics", "fleet/trucks/#", QoS::AtMostOnce)
        },
        ClientProfile {
            telemetry: Some(orders),
            ..service("order-desk", "logistics", "fleet/trucks/+/status", QoS::AtMostOnce)
        },
    ];
    let shared_filter = format!("$share/billing/{METER_READINGS_FILTER}");
    let worker = |number| service(&format!("billing-worker-{number}"), "billing", &shared_filter, QoS::AtLeastOnce);
    services.extend((1..=3).map(worker));
    services
}

/// Returns the device that publishes about as much as all others together.
fn chatty_gateway() -> ClientProfile {
    ClientProfile {
        client_id: "lyon-gateway-02".to_owned(),
        username: "plant-lyon".to_owned(),
        status_topic: Some("plant/lyon/gateway-02/status".to_owned()),
        telemetry: Some(Telemetry {
            topic: "plant/lyon/gateway-02/vibration".to_owned(),
            qos: QoS::AtMostOnce,
            interval: Duration::from_millis(30),
            payload: || json!({ "rms_mm_s": decimal(12, 48), "peak_hz": random_range(45..55) }),
        }),
        ..ClientProfile::default()
    }
}

fn machine(site: &str, kind: &str, number: u32, payload: fn() -> Value) -> ClientProfile {
    let topic_prefix = format!("plant/{site}/{kind}-{number:03}");
    ClientProfile {
        client_id: format!("{site}-{kind}-{number:03}"),
        username: format!("plant-{site}"),
        status_topic: Some(format!("{topic_prefix}/status")),
        subscriptions: vec![(format!("{topic_prefix}/set"), QoS::AtLeastOnce)],
        telemetry: Some(Telemetry {
            topic: format!("{topic_prefix}/telemetry"),
            qos: QoS::AtMostOnce,
            interval: Duration::from_secs(4 + u64::from(number % 12)),
            payload,
        }),
        connectivity: if number == 27 { Connectivity::MostlyOffline } else { Connectivity::Stable },
        ..ClientProfile::default()
    }
}

/// Returns a truck. It has a persistent session, so traffic reports are queued while it is offline.
fn truck(number: u32) -> ClientProfile {
    let client_id = format!("truck-{number:03}");
    ClientProfile {
        username: "logistics".to_owned(),
        password: None,
        is_persistent: true,
        status_topic: Some(format!("fleet/trucks/{client_id}/status")),
        subscriptions: vec![
            (TRAFFIC_REPORT_TOPIC.to_owned(), QoS::AtLeastOnce),
            (format!("fleet/orders/{client_id}"), QoS::AtLeastOnce),
        ],
        telemetry: Some(Telemetry {
            topic: format!("fleet/trucks/{client_id}/position"),
            qos: QoS::AtMostOnce,
            interval: Duration::from_secs(2 + u64::from(number % 7)),
            payload: || json!({ "lat": decimal(457, 525), "lon": decimal(48, 134), "km_h": random_range(0..90) }),
        }),
        connectivity: match number {
            7 | 19 | 33 => Connectivity::Flapping,
            _ if number.is_multiple_of(5) => Connectivity::MostlyOffline,
            _ => Connectivity::Stable,
        },
        client_id,
    }
}

fn meter(number: u32) -> ClientProfile {
    let serial_number = 48_200 + number * 7;
    ClientProfile {
        client_id: format!("meter-{serial_number}"),
        username: "metering".to_owned(),
        status_topic: Some(format!("meters/{serial_number}/status")),
        telemetry: Some(Telemetry {
            topic: format!("meters/{serial_number}/reading"),
            qos: QoS::AtLeastOnce,
            interval: Duration::from_secs(45),
            payload: || json!({ "power_kw": decimal(2, 95), "voltage_v": decimal(2_270, 2_330) }),
        }),
        connectivity: if number.is_multiple_of(24) { Connectivity::MostlyOffline } else { Connectivity::Stable },
        ..ClientProfile::default()
    }
}

fn pump_reading() -> Value {
    json!({ "pressure_bar": decimal(38, 46), "flow_l_min": random_range(180..220), "temperature_c": decimal(550, 640) })
}

fn valve_reading() -> Value {
    json!({ "open": random_bool(0.8) })
}

fn conveyor_reading() -> Value {
    json!({ "speed_m_s": decimal(10, 14), "load_kg": random_range(40..300) })
}

/// Returns a random number with one decimal place. The limits are in tenths.
fn decimal(min_tenths: u32, max_tenths: u32) -> f64 {
    f64::from(random_range(min_tenths..=max_tenths)) / 10.0
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn client_ids_are_unique() {
        let profiles = client_profiles();
        let client_ids: HashSet<&str> = profiles.iter().map(|profile| profile.client_id.as_str()).collect();
        assert_eq!(client_ids.len(), profiles.len());
    }
}
