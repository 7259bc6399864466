//! Recovery generations, which keep numbers from being given out twice when a Raft group goes back in time.
//!
//! A recovery continues each group from its best surviving replica, or starts it empty. So one group may lose the end of its
//! log, while another still remembers numbers from that part. Each recovery therefore begins a new generation.
//!
//! | Number | Given out by | Remembered by | In a new generation |
//! |---|---|---|---|
//! | Epoch of a connection, number of its will | roster | inboxes, marks of origins | Continues above [`base_number`] |
//! | Number of a QoS 2 handoff or a returned dead letter | a shard | marks of origins in other shards | Continues above [`base_number`] |
//! | Incarnation of a session | roster | its inbox | The roster's counts, and a missing or different inbox is replaced |
//! | Incarnation of a group's queue | roster | its inboxes | Continues above the log time of the recovery |
//! | Index of the roster's log, `seq` of an event | roster | inboxes | Lowered to where the recovered roster continues |
//! | Log index of a retained message | its shard | other shards, published wills | Forgotten |
//! | Packet id of a QoS 2 publish | the client | its inbox | Forgotten if the shard may have lost the PUBREL. Otherwise a PUBLISH without DUP takes it over |
//! | Position of a message, and so its packet id | its inbox | the client, until the PUBREL | Skips [`SKIPPED_POSITIONS`] |
//! | Number of a batch, target tables | a node | all groups | Unused, because all nodes get new ids |
//! | Number of a receipt | its shard | consumers | Repeats, but the id of a receipt also has its log time |

/// How many positions a session's inbox skips in each generation. Its client may still await the PUBREL for messages that the
/// shard has lost, and would take new ones with their packet ids for duplicates. This is 3/8 of the ids, so that the first
/// eight generations begin far from each other.
pub const SKIPPED_POSITIONS: u64 = 12_288;

/// Each generation has 2^40 numbers. The first 8,192 generations stay below 2^53, which JSON parsers read exactly.
const NUMBER_BITS: u32 = 40;

/// Returns the number above which a generation counts. All numbers of earlier generations are lower.
pub fn base_number(generation: u64) -> u64 {
    generation << NUMBER_BITS
}
