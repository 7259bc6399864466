//! Commands that wait for a shard's next batch; bounded by number and by bytes.

use std::collections::VecDeque;

use parking_lot::Mutex;
use prost::Message as _;
use rollcall_proto::schema::shard::Command;
use tokio::sync::{Notify, oneshot, watch};

use super::answer::ShardAnswer;

/// Who waits for an answer.
#[derive(Debug)]
pub(crate) struct Reply {
    pub sender: oneshot::Sender<ShardAnswer>,
    /// The connection, where a retained message is to be answered for.
    pub retained_by: Option<u64>,
    /// It is a client's publish: worth nothing more where the client has gone on elsewhere.
    pub is_publish: bool,
}

pub(crate) struct Asked {
    pub command: Command,
    pub reply: Reply,
    size: usize,
}

impl Asked {
    pub(crate) fn new(command: Command, reply: Reply) -> Self {
        let size = command.encoded_len();
        Asked { command, reply, size }
    }

    /// Whoever has published a retained message waits for the answer; if not, the client may have gone on elsewhere.
    fn is_given_up(&self) -> bool {
        self.reply.retained_by.is_some() && self.reply.sender.is_closed()
    }
}

#[derive(Default)]
struct Waiting {
    commands: VecDeque<Asked>,
    bytes: usize,
    /// So many commands wake the one who gathers them.
    enough: usize,
}

pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    most: usize,
    most_bytes: usize,
    gathered: Notify,
    /// Changes when something was taken out.
    taken: watch::Sender<()>,
}

impl Queue {
    pub(crate) fn new(most: usize, most_bytes: usize) -> Self {
        Queue { waiting: Mutex::default(), most, most_bytes, gathered: Notify::new(), taken: watch::Sender::new(()) }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.is_open(&self.waiting.lock())
    }

    fn is_open(&self, waiting: &Waiting) -> bool {
        waiting.commands.len() < self.most && waiting.bytes < self.most_bytes
    }

    pub(crate) async fn room(&self) {
        let mut taken = self.taken.subscribe();
        // Never closed: this very queue holds the sender.
        while !self.has_room() && taken.changed().await.is_ok() {}
    }

    /// Enters in any case: the bound is for those who can wait.
    pub(crate) fn push(&self, asked: Asked) {
        let mut waiting = self.waiting.lock();
        waiting.bytes += asked.size;
        waiting.commands.push_back(asked);
        let is_enough = waiting.commands.len() >= waiting.enough;
        drop(waiting);
        if is_enough {
            self.gathered.notify_one();
        }
    }

    /// Waits until so many commands are there. Only for the one who takes them.
    pub(crate) async fn gathered(&self, commands: usize) {
        while !self.has_gathered(commands) {
            self.gathered.notified().await;
        }
    }

    fn has_gathered(&self, commands: usize) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.enough = commands;
        waiting.commands.len() >= commands
    }

    /// In order, at most so many and so many bytes, but at least one if there is any.
    pub(crate) fn take(&self, most: usize, most_bytes: usize) -> Vec<Asked> {
        let mut waiting = self.waiting.lock();
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(next) = waiting.commands.front() {
            bytes += next.size;
            if taken.len() == most || bytes > most_bytes && !taken.is_empty() {
                break;
            }
            waiting.bytes -= next.size;
            taken.extend(waiting.commands.pop_front().filter(|asked| !asked.is_given_up()));
        }
        drop(waiting);
        self.taken.send_replace(());
        taken
    }

    /// As with [`Self::clear`], for those who are not wanted.
    pub(crate) fn retain(&self, is_wanted: impl Fn(&Command, &Reply) -> bool) {
        let mut waiting = self.waiting.lock();
        waiting.commands.retain(|asked| is_wanted(&asked.command, &asked.reply));
        waiting.bytes = waiting.commands.iter().map(|asked| asked.size).sum();
        drop(waiting);
        self.taken.send_replace(());
    }

    /// Those who wait learn it by their reply's end.
    pub(crate) fn clear(&self) {
        let mut waiting = self.waiting.lock();
        waiting.commands = VecDeque::new();
        waiting.bytes = 0;
        drop(waiting);
        self.taken.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use rollcall_proto::schema::shard::{Enqueue, command};
    use tokio::time::timeout;

    use super::*;

    fn asked(bytes: usize) -> Asked {
        let enqueue = Enqueue { message: vec![0; bytes].into(), ..Enqueue::default() };
        let reply = Reply { sender: oneshot::channel().0, retained_by: None, is_publish: false };
        Asked::new(Command { kind: Some(command::Kind::Enqueue(enqueue)) }, reply)
    }

    #[test]
    fn a_batch_is_bounded_by_number_and_by_bytes_but_has_at_least_one_command() {
        let queue = Queue::new(10, 1 << 20);
        for bytes in [5_000, 400, 400, 1, 1, 1] {
            queue.push(asked(bytes));
        }
        let sizes = || queue.take(2, 1_000).iter().map(|asked| asked.size / 400).collect::<Vec<_>>();
        assert_eq!([sizes(), sizes(), sizes(), sizes(), sizes()], [vec![12], vec![1, 1], vec![0, 0], vec![0], vec![]]);
    }

    #[tokio::test]
    async fn who_gathers_commands_is_woken_once_there_are_enough() {
        let queue = Arc::new(Queue::new(10, 1 << 20));
        let gathering = tokio::spawn({
            let queue = queue.clone();
            async move { queue.gathered(3).await }
        });
        for gathered in 1..=3 {
            tokio::task::yield_now().await;
            assert!(!gathering.is_finished(), "{gathered}");
            queue.push(asked(1));
        }
        timeout(Duration::from_secs(10), gathering).await.expect("it is woken").expect("it does not panic");
    }

    #[test]
    fn a_full_queue_has_no_room_until_something_was_taken_out() {
        for queue in [Queue::new(2, 1 << 20), Queue::new(10, 2_000)] {
            for _ in 0..2 {
                queue.push(asked(1_500));
            }
            assert!(!queue.has_room());
            let mut waiting = Box::pin(queue.room());
            assert!(waiting.as_mut().now_or_never().is_none());
            queue.take(10, 1 << 20);
            assert!(waiting.as_mut().now_or_never().is_some());
        }
    }
}
