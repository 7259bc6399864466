//! Packets that a client sends without waiting for their acknowledgements take effect in order, although the node
//! combines them (P3, P17).

use bytes::BytesMut;
use rollcall_proto::codec::encode;
use rollcall_proto::packet::{
    Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Unsubscribe, Version,
};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, ack, new_publish};

use crate::PROFILE;

/// More than a connection handles in one turn, and than it may have unacknowledged.
const FILTER_COUNT: u16 = 600;

fn subscribe(packet_id: u16, filter: String) -> Packet {
    let packet_id = PacketId::new(packet_id).expect("a packet id is not 0");
    let filters = vec![(filter.into(), SubscribeOptions::default())];
    Packet::Subscribe(Box::new(Subscribe { packet_id, filters, properties: Default::default() }))
}

fn unsubscribe(packet_id: u16, filter: String) -> Packet {
    let packet_id = PacketId::new(packet_id).expect("a packet id is not 0");
    Packet::Unsubscribe(Box::new(Unsubscribe {
        packet_id,
        filters: vec![filter.into()],
        properties: Default::default(),
    }))
}

fn publish(topic: &str, payload: &str, qos: QoS) -> Publish {
    Publish { packet_id: PacketId::new(1).filter(|_| qos != QoS::AtMostOnce), ..new_publish(topic, payload, qos) }
}

async fn write_at_once(client: &mut RawClient, packets: &[Packet]) {
    let mut bytes = BytesMut::new();
    for packet in packets {
        encode(packet, Version::V5, &mut bytes).expect("the packet is valid");
    }
    client.send_raw(&bytes).await.expect("the connection is open");
}

/// Writes all packets and a PINGREQ at once, and describes what arrives before the PINGRESP.
async fn exchange(client: &mut RawClient, packets: &[Packet]) -> Vec<String> {
    write_at_once(client, &[packets, &[Packet::PingReq]].concat()).await;
    let mut received = Vec::new();
    loop {
        received.push(match client.receive(HANG_TIMEOUT).await {
            Received::Packet(Packet::PingResp) => return received,
            Received::Packet(Packet::Publish(message)) => String::from_utf8_lossy(&message.payload).into_owned(),
            Received::Packet(answer) => answer.packet_type().to_string(),
            other => panic!("{other:?} after {received:?}"),
        });
    }
}

/// Writes all packets at once, and returns the packet id and reason code of as many acknowledgements.
async fn send_pipelined(client: &mut RawClient, packets: &[Packet]) -> Vec<(u16, ReasonCode)> {
    write_at_once(client, packets).await;
    let select = |packet: &Packet| match packet {
        Packet::SubAck(ack) | Packet::UnsubAck(ack) => Some((ack.packet_id.get(), ack.reasons[0])),
        _ => None,
    };
    let mut acks = Vec::new();
    for _ in packets {
        acks.push(client.wait_for("an acknowledgement", HANG_TIMEOUT, select).await);
    }
    acks
}

#[apply(simulated!)]
async fn pipelined_subscribes_and_unsubscribes_take_effect_in_order() {
    let cluster = PROFILE.start(3).await;
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.retain("device/7", b"retained").await;

    let is_unsubscribed = |device: &u16| device.is_multiple_of(150);
    let mut packets = Vec::new();
    for device in 1..=FILTER_COUNT {
        packets.push(subscribe(packets.len() as u16 + 1, format!("device/{device}")));
        if is_unsubscribed(&device) {
            packets.push(unsubscribe(packets.len() as u16 + 1, format!("device/{device}")));
        }
    }
    let mut gateway = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("gateway")).await;
    let acks = send_pipelined(&mut gateway, &packets).await;
    assert_eq!(acks, (1..=packets.len() as u16).map(|id| (id, ReasonCode::Success)).collect::<Vec<_>>());
    assert_eq!(gateway.next_message(HANG_TIMEOUT).await.topic, "device/7");

    let to_device = |device| new_publish(format!("device/{device}"), "live", QoS::AtLeastOnce);
    publisher.publish_all((1..=FILTER_COUNT).map(to_device)).await;
    publisher.publish("device/1", b"last", QoS::AtLeastOnce).await;
    let received: Vec<_> =
        gateway.messages_before(b"last").await.iter().map(|message| message.topic.to_string()).collect();
    let subscribed = (1..=FILTER_COUNT).filter(|device| !is_unsubscribed(device));
    assert_eq!(received, subscribed.map(|device| format!("device/{device}")).collect::<Vec<_>>());
}

#[apply(simulated!)]
async fn only_the_pipelined_subscribes_beyond_the_limit_are_refused() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.max_subscriptions=2"]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("gateway")).await;
    let packets: Vec<_> = (1..).zip(["a", "b", "c", "a"]).map(|(id, filter)| subscribe(id, filter.into())).collect();
    let reasons: Vec<_> = send_pipelined(&mut client, &packets).await.into_iter().map(|(_, reason)| reason).collect();
    assert_eq!(reasons, [ReasonCode::Success, ReasonCode::Success, ReasonCode::QuotaExceeded, ReasonCode::Success]);
}

#[apply(simulated!)]
async fn publishes_take_effect_between_the_requests_around_them() {
    let cluster = PROFILE.start(3).await;
    for (number, node) in cluster.nodes.iter().enumerate() {
        let topic = format!("command/{number}");
        let mut device = RawClient::connect(node.mqtt(), &ClientOptions::v5("device")).await;
        device.retain(&topic, b"retained").await;
        let packets = [
            subscribe(1, topic.clone()),
            Packet::Publish(Publish { retain: true, ..publish(&topic, "replacement", QoS::AtMostOnce) }),
        ];
        assert_eq!(exchange(&mut device, &packets).await, ["SUBACK", "retained", "replacement"]);
        let packets = [unsubscribe(1, topic.clone()), Packet::Publish(publish(&topic, "unheard", QoS::AtLeastOnce))];
        assert_eq!(exchange(&mut device, &packets).await, ["UNSUBACK", "PUBACK"]);
    }
}

#[apply(simulated!)]
async fn subscription_just_before_the_end_of_the_connection_stays_in_the_session() {
    let cluster = PROFILE.start(3).await;
    let mut server = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("server")).await;
    server.subscribe("battery", QoS::AtMostOnce).await;
    for number in 0..6 {
        let options = ClientOptions::v5(format!("valve-{number}")).persistent();
        let topic = format!("command/{number}");
        let mut device = RawClient::connect(cluster.nodes[number % 3].mqtt(), &options).await;
        let Packet::Subscribe(mut request) = subscribe(1, topic.clone()) else { unreachable!() };
        request.filters[0].1.qos = QoS::AtLeastOnce;
        let mut packets = vec![Packet::Subscribe(request), Packet::Publish(publish("battery", "87", QoS::AtMostOnce))];
        let disconnect = Disconnect { reason: ReasonCode::Success, properties: Default::default() };
        packets.extend((number < 3).then(|| Packet::Disconnect(Box::new(disconnect))));
        write_at_once(&mut device, &packets).await;
        drop(device);
        server.next_message(HANG_TIMEOUT).await;
        server.publish(&topic, b"open", QoS::AtLeastOnce).await;
        let mut device = RawClient::connect(cluster.nodes[(number + 1) % 3].mqtt(), &options).await;
        assert_eq!(device.next_message(HANG_TIMEOUT).await.payload, "open");
    }
}

#[apply(simulated!)]
async fn one_packet_id_for_everything_works_and_qos_2_stays_exactly_once() {
    let cluster = PROFILE.start(3).await;
    let mut server = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("server").persistent()).await;
    server.subscribe("reading", QoS::ExactlyOnce).await;
    let mut device = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("device").persistent()).await;
    let reading = |payload, qos| Packet::Publish(publish("reading", payload, qos));
    let pubrel = || Packet::PubRel(ack(PacketId::new(1).expect("a packet id is not 0")));
    let packets = [
        subscribe(1, "a".into()),
        subscribe(1, "b".into()),
        reading("1", QoS::AtLeastOnce),
        reading("2", QoS::AtLeastOnce),
        reading("3", QoS::ExactlyOnce),
        reading("3", QoS::ExactlyOnce),
        pubrel(),
        reading("4", QoS::ExactlyOnce),
        pubrel(),
    ];
    let answers = exchange(&mut device, &packets).await;
    assert_eq!(answers.join(" "), "SUBACK SUBACK PUBACK PUBACK PUBREC PUBREC PUBCOMP PUBREC PUBCOMP");
    device.publish("reading", b"last", QoS::ExactlyOnce).await;
    let mut messages = server.messages_before(b"last").await;
    // Only messages with the same QoS keep their order.
    messages.sort_by_key(|message| message.qos);
    let payloads: Vec<_> = messages.into_iter().map(|message| message.payload).collect();
    assert_eq!(payloads, ["1", "2", "3", "4"]);
}

#[apply(simulated!)]
async fn pingresp_overtakes_a_suback_only_to_keep_the_connection_alive() {
    let mut cluster = PROFILE.start(3).await;
    let mut device = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("device").keep_alive(2)).await;
    cluster.nodes[1..].iter_mut().for_each(|node| node.pause());
    assert_eq!(exchange(&mut device, &[subscribe(1, "a".into())]).await, [""; 0]);
    cluster.nodes[1..].iter_mut().for_each(|node| node.resume());
}

#[apply(simulated!)]
async fn quick_reconnect_waits_for_packets_that_a_rate_limit_holds_back() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.client_publish_rate=10"]).await;
    let options = ClientOptions::v5("device").persistent();
    let mut device = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    // A burst of 10, and then 1.5 s.
    let mut packets = vec![Packet::Publish(publish("reading", "1", QoS::AtMostOnce)); 25];
    packets.push(subscribe(1, "command".into()));
    write_at_once(&mut device, &packets).await;
    let mut device = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    assert_eq!(exchange(&mut device, &[Packet::Publish(publish("command", "kept", QoS::AtMostOnce))]).await, ["kept"]);
}
