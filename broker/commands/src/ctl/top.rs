//! `rollcall top`: a live dashboard of the cluster in the terminal.

mod draw;

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use rollcall_api::cluster::ClusterStatusView;
use rollcall_api::nodes::NodeList;
use rollcall_api::projections::{EventPage, EventSummary};
use rollcall_api::stats::{ClusterTotals, NodeLoadHistoryList};

use crate::ctl::rankings::{FetchedRanking, RankingSubject};
use crate::ctl::status::{CLUSTER_PATH, RECENT_ACTIVITY_PATH, rate_per_second};
use crate::ctl::{AdminClient, ConnectArgs, CtlError};

/// The arguments of `rollcall top`.
#[derive(Debug, Args)]
pub struct TopOptions {
    #[command(flatten)]
    access: ConnectArgs,
}

/// The interval between two snapshots of the cluster.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long the UI loop waits for a key press before it redraws.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the dashboard checks that its terminal still exists.
const HANGUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many points of history the charts keep.
const MAX_CHART_POINTS: usize = 300;
/// How many of the latest events are shown.
const MAX_EVENTS_SHOWN: usize = 50;
/// How many clients and topics with the most messages are shown.
const MAX_TRAFFIC_ROWS: u16 = 5;
/// How many clients with dropped messages or takeovers are shown.
const MAX_PROBLEM_ROWS: u16 = 3;

/// Why `rollcall top` failed.
#[derive(Debug, thiserror::Error)]
pub enum TopError {
    #[error(transparent)]
    Request(#[from] CtlError),
    #[error("cannot draw on this terminal: {0}; `rollcall ctl --watch nodes` works without one")]
    Terminal(#[from] io::Error),
}

/// The API responses from which one screen is drawn.
struct ClusterSnapshot {
    cluster: ClusterStatusView,
    nodes: NodeList,
    activity: NodeLoadHistoryList,
    events: EventPage<EventSummary>,
    /// `None` if the node cannot collect the totals now.
    stats: Option<ClusterTotals>,
    /// The clients and the topics with the most messages.
    traffic_rankings: [FetchedRanking; 2],
    /// The clients with the most dropped messages, and those with the most takeovers.
    problem_rankings: [FetchedRanking; 2],
}

/// The state that the screen shows.
#[derive(Default)]
struct TopScreen {
    latest: Option<ClusterSnapshot>,
    /// Why the last snapshot could not be fetched.
    last_error: Option<String>,
    /// The history of messages received per second, for the whole cluster.
    messages_in: VecDeque<u64>,
    /// The history of messages sent per second, for the whole cluster.
    messages_out: VecDeque<u64>,
}

/// Runs the dashboard until `q`, Escape or Ctrl-C is pressed. Exits the process if the terminal hangs up.
///
/// # Errors
/// If the first request fails, or there is no terminal.
pub fn run(options: &TopOptions) -> Result<(), TopError> {
    let hangup_detector = HangupDetector::start();
    let first = take_snapshot(&AdminClient::new(&options.access))?;
    let (sender, snapshots) = sync_channel(1);
    thread::scope(|scope| {
        scope.spawn(|| poll_snapshots(&options.access, &sender));
        // Move the receiver in here, so that dropping it stops the polling thread before the scope joins it.
        let snapshots = snapshots;
        let mut view = TopScreen::default();
        view.update(Ok(first));
        let mut terminal = ratatui::try_init()?;
        let ended = run_ui_loop(&mut view, &snapshots, &mut terminal);
        hangup_detector.exit_if_hung_up();
        ratatui::restore();
        Ok(ended?)
    })
}

/// Ends the process when its terminal is closed and no SIGHUP does so, as under `setsid` or `sudo`.
#[derive(Clone, Copy)]
struct HangupDetector {
    was_terminal: [bool; 2],
}

impl HangupDetector {
    /// Starts checking on a thread of its own, because crossterm retries a read from a closed terminal for ever.
    fn start() -> Self {
        let detector = HangupDetector { was_terminal: Self::terminal_streams() };
        thread::spawn(move || {
            loop {
                thread::sleep(HANGUP_POLL_INTERVAL);
                detector.exit_if_hung_up();
            }
        });
        detector
    }

    /// Returns whether standard input and output are terminals. After a hangup they no longer are.
    fn terminal_streams() -> [bool; 2] {
        [io::stdin().is_terminal(), io::stdout().is_terminal()]
    }

    fn exit_if_hung_up(self) {
        if Self::terminal_streams() != self.was_terminal {
            // There is nothing to restore, and printing an error would panic.
            std::process::exit(1);
        }
    }
}

fn poll_snapshots(access: &ConnectArgs, sender: &SyncSender<Result<ClusterSnapshot, CtlError>>) {
    let node = AdminClient::new(access);
    loop {
        thread::sleep(REFRESH_INTERVAL);
        if sender.send(take_snapshot(&node)).is_err() {
            return;
        }
    }
}

fn take_snapshot(node: &AdminClient<'_>) -> Result<ClusterSnapshot, CtlError> {
    let cluster = node.get_as(CLUSTER_PATH)?;
    let [clients, topics, dropped, takeovers] = node.get_rankings(
        [
            (RankingSubject::Clients, "messages_in", MAX_TRAFFIC_ROWS),
            (RankingSubject::Topics, "messages", MAX_TRAFFIC_ROWS),
            (RankingSubject::Clients, "dropped", MAX_PROBLEM_ROWS),
            (RankingSubject::Clients, "takeovers", MAX_PROBLEM_ROWS),
        ],
        None,
    );
    Ok(ClusterSnapshot {
        cluster,
        nodes: node.get_nodes()?,
        activity: node.get_as(RECENT_ACTIVITY_PATH)?,
        events: node.get_as(&format!("events?newest_first=true&limit={MAX_EVENTS_SHOWN}"))?,
        stats: node.get_as("stats").ok(),
        traffic_rankings: [clients, topics],
        problem_rankings: [dropped, takeovers],
    })
}

fn run_ui_loop(
    view: &mut TopScreen,
    snapshots: &Receiver<Result<ClusterSnapshot, CtlError>>,
    terminal: &mut ratatui::DefaultTerminal,
) -> io::Result<()> {
    loop {
        terminal.draw(|frame| draw::draw(view, frame))?;
        if event::poll(KEY_POLL_INTERVAL)?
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

impl TopScreen {
    fn update(&mut self, snapshot: Result<ClusterSnapshot, CtlError>) {
        let snapshot = match snapshot {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.last_error = Some(error.to_string());
                return;
            }
        };
        let nodes = &snapshot.activity.items;
        let [rate_in, rate_out] = match &snapshot.stats {
            Some(stats) => [stats.messages_in_per_second, stats.messages_out_per_second],
            None => [
                nodes.iter().filter_map(|node| rate_per_second(&node.messages_received, &node.at)).sum(),
                nodes.iter().filter_map(|node| rate_per_second(&node.messages_sent, &node.at)).sum(),
            ],
        };
        for (rates, rate) in [(&mut self.messages_in, rate_in), (&mut self.messages_out, rate_out)] {
            rates.push_back(rate.round() as u64);
            let excess = rates.len().saturating_sub(MAX_CHART_POINTS);
            rates.drain(..excess);
        }
        self.last_error = None;
        self.latest = Some(snapshot);
    }
}
