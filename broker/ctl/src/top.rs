//! `rollcall top`: a live view of the cluster at a terminal.

mod draw;

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use serde_json::Value;

use crate::status::{RECENT_ACTIVITY, rate};
use crate::{Access, Error, Node};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    access: Access,
}

/// Between two requests.
const EVERY: Duration = Duration::from_secs(1);
/// Between two checks of the keyboard.
const TURN: Duration = Duration::from_millis(100);
/// How many points the curves have at most.
const KEPT: usize = 300;
/// How many of the latest events are shown.
const EVENTS: usize = 50;

#[derive(Debug, thiserror::Error)]
pub enum TopError {
    #[error(transparent)]
    Node(#[from] Error),
    #[error("cannot draw on this terminal: {0}; `rollcall ctl --watch nodes` works without one")]
    Terminal(#[from] io::Error),
}

/// The answers of a node at one moment.
struct Snapshot {
    cluster: Value,
    nodes: Value,
    activity: Value,
    events: Value,
}

/// What is on the screen.
#[derive(Default)]
struct View {
    latest: Option<Snapshot>,
    /// Why there is no newer snapshot.
    trouble: Option<String>,
    /// Messages per second from clients, for the whole cluster.
    received: VecDeque<u64>,
    /// The same to clients.
    sent: VecDeque<u64>,
}

/// Runs until `q`, Escape or Ctrl-C.
///
/// # Errors
/// If no node answers at first, or there is no terminal.
pub fn run(options: &Options) -> Result<(), TopError> {
    let first = take_snapshot(&Node::new(&options.access))?;
    let (sender, snapshots) = sync_channel(1);
    thread::scope(|scope| {
        scope.spawn(|| keep_asking(&options.access, &sender));
        // Dropped at the end of this closure, which ends the other thread.
        let snapshots = snapshots;
        let mut view = View::default();
        view.update(Ok(first));
        let mut terminal = ratatui::try_init()?;
        let ended = watch(&mut view, &snapshots, &mut terminal);
        ratatui::restore();
        Ok(ended?)
    })
}

fn keep_asking(access: &Access, sender: &SyncSender<Result<Snapshot, Error>>) {
    let node = Node::new(access);
    loop {
        thread::sleep(EVERY);
        if sender.send(take_snapshot(&node)).is_err() {
            return;
        }
    }
}

fn take_snapshot(node: &Node<'_>) -> Result<Snapshot, Error> {
    Ok(Snapshot {
        cluster: node.get("cluster?hash=false")?,
        nodes: node.get("nodes")?,
        activity: node.get(RECENT_ACTIVITY)?,
        events: node.get(&format!("events?newest_first=true&limit={EVENTS}"))?,
    })
}

fn watch(
    view: &mut View,
    snapshots: &Receiver<Result<Snapshot, Error>>,
    terminal: &mut ratatui::DefaultTerminal,
) -> io::Result<()> {
    loop {
        terminal.draw(|frame| draw::draw(view, frame))?;
        if event::poll(TURN)?
            && let Event::Key(key) = event::read()?
            && key.kind == KeyEventKind::Press
        {
            let is_interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
            if is_interrupt || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
                return Ok(());
            }
        }
        match snapshots.try_recv() {
            Ok(snapshot) => view.update(snapshot),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
    }
}

impl View {
    fn update(&mut self, snapshot: Result<Snapshot, Error>) {
        let snapshot = match snapshot {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.trouble = Some(error.to_string());
                return;
            }
        };
        let total = |counter: &str| {
            let nodes = snapshot.activity["items"].as_array().into_iter().flatten();
            nodes.filter_map(|node| rate(node, counter)).sum::<f64>().round() as u64
        };
        for (rates, counter) in [(&mut self.received, "messages_received"), (&mut self.sent, "messages_sent")] {
            rates.push_back(total(counter));
            let excess = rates.len().saturating_sub(KEPT);
            rates.drain(..excess);
        }
        self.trouble = None;
        self.latest = Some(snapshot);
    }
}
