//! Packets that a client sends without waiting for their acknowledgements take effect in order, although the node
//! combines them (P3).

use bytes::BytesMut;
use rollcall_proto::codec::encode;
use rollcall_proto::packet::{Packet, PacketId, QoS, Subscribe, SubscribeOptions, Unsubscribe, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};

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

/// Writes all packets at once, and returns the packet id and reason code of as many acknowledgements.
async fn send_pipelined(client: &mut RawClient, packets: &[Packet]) -> Vec<(u16, ReasonCode)> {
    let mut bytes = BytesMut::new();
    for packet in packets {
        encode(packet, Version::V5, &mut bytes).expect("the packet is valid");
    }
    client.send_raw(&bytes).await.expect("the connection is open");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_pipelined_subscribes_beyond_the_limit_are_refused() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.max_subscriptions=2"]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("gateway")).await;
    let packets: Vec<_> = (1..).zip(["a", "b", "c", "a"]).map(|(id, filter)| subscribe(id, filter.into())).collect();
    let reasons: Vec<_> = send_pipelined(&mut client, &packets).await.into_iter().map(|(_, reason)| reason).collect();
    assert_eq!(reasons, [ReasonCode::Success, ReasonCode::Success, ReasonCode::QuotaExceeded, ReasonCode::Success]);
}
