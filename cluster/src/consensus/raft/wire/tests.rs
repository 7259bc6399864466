//! Round-trip tests for the protobuf encoding of openraft's types.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use rollcall_schema::ids::{LogTime, NodeId, Seq};

use super::*;

fn any_log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>(), any::<u64>())
        .prop_map(|(term, node, index)| decode_log_id(&wire::LogId { term, node, index }))
}

fn any_vote() -> impl Strategy<Value = Vote> {
    (any::<u64>(), any::<u64>(), any::<bool>()).prop_map(|(term, node_id, committed)| Vote {
        leader_id: LeaderId { term, node_id: NodeId(node_id) },
        committed,
    })
}

fn any_membership() -> impl Strategy<Value = Membership<NodeId, MemberInfo>> {
    let member = ("[a-z0-9.:]{0,20}", "\\PC{0,8}").prop_map(|(rpc_address, name)| MemberInfo { rpc_address, name });
    (btree_map(any::<u64>().prop_map(NodeId), member, 1..6), vec(vec(any::<prop::sample::Index>(), 1..6), 1..3))
        .prop_map(|(members, configs)| {
            let ids: Vec<NodeId> = members.keys().copied().collect();
            let configs: Vec<BTreeSet<NodeId>> =
                configs.iter().map(|config| config.iter().map(|at| *at.get(&ids)).collect()).collect();
            Membership::new(configs, members).unwrap()
        })
}

fn any_entry() -> impl Strategy<Value = RaftLogEntry> {
    let stamped = (any::<u64>(), vec(any::<u8>(), 0..50))
        .prop_map(|(time, batch)| EntryPayload::Normal(StampedBatch { time: LogTime(time), batch: batch.into() }));
    let payload = prop_oneof![Just(EntryPayload::Blank), stamped, any_membership().prop_map(EntryPayload::Membership)];
    (any_log_id(), payload).prop_map(|(log_id, payload)| RaftLogEntry { log_id, payload })
}

fn round_trip<M: prost::Message + Default>(message: &M) -> M {
    M::decode(message.encode_to_vec().as_slice()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn entry_survives_round_trip(entry in any_entry()) {
        let arrived = decode_entry(round_trip(&encode_entry(&entry))).unwrap();
        prop_assert_eq!(arrived.log_id, entry.log_id);
        prop_assert_eq!(arrived.payload, entry.payload);
    }

    #[test]
    fn vote_survives_round_trip(vote in any_vote()) {
        prop_assert_eq!(decode_vote(Some(round_trip(&encode_vote(&vote)))).unwrap(), vote);
    }

    #[test]
    fn snapshot_meta_survives_round_trip(
        last_log_id in proptest::option::of(any_log_id()),
        at in proptest::option::of(any_log_id()),
        membership in any_membership(),
        seq in any::<u64>(),
    ) {
        let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(at, membership) };
        let arrived = round_trip(&encode_snapshot_meta(&meta, Seq(seq)));
        prop_assert_eq!((decode_snapshot_meta(&arrived).unwrap(), arrived.seq), (meta, seq));
    }
}

#[test]
fn error_names_the_missing_field() {
    assert!(decode_vote(None).unwrap_err().to_string().contains("vote"));
    assert!(decode_entry(wire::RaftEntry::default()).unwrap_err().to_string().contains("log id"));
    assert!(decode_snapshot_meta(&wire::SnapshotMeta::default()).unwrap_err().to_string().contains("membership"));
}

#[test]
fn voter_that_is_not_a_member_is_rejected() {
    let membership = wire::RaftMembership { configs: vec![wire::VoterSet { ids: vec![1] }], members: Vec::new() };
    assert!(matches!(decode_membership(&membership), Err(WireError::InvalidMembership(_))));
}
