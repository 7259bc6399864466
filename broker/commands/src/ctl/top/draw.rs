//! Renders the screen of `rollcall top`: the header, the totals, the nodes, the rankings, two charts and the latest
//! events.
//!
//! It fits 80 columns and 24 lines. The charts and some columns of the node table appear on larger terminals.

use std::collections::VecDeque;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Cell, Paragraph, Row, Sparkline, Table, Wrap};
use rollcall_api::cluster::ServingState;
use rollcall_api::nodes::NodeView;
use rollcall_api::projections::EventSummary;
use rollcall_api::stats::NodeLoadHistory;

use super::{ClusterSnapshot, TopScreen};
use crate::ctl::error::CtlError;
use crate::ctl::events::event_cells;
use crate::ctl::rankings::{FetchedRanking, RankedItem, format_share};
use crate::ctl::stats::{cluster_totals, missing_nodes_warning};
use crate::ctl::status::{activity_row, condition_summary};
use crate::terminal::format_value;

/// The heading and width of each column of the node table. Columns that do not fit are left out, from the right.
const NODE_COLUMNS: [(&str, u16); 9] = [
    ("NODE", 15),
    ("STATUS", 8),
    ("ONLINE", 7),
    ("MESSAGES IN", 11),
    ("MESSAGES OUT", 12),
    ("CPU", 6),
    ("MEMORY", 9),
    ("LEADER OF", 9),
    ("MQTT ADDRESS", 21),
];
const COLUMN_SPACING: u16 = 2;
/// The totals are shown in columns of this many lines.
const TOTALS_HEIGHT: usize = 4;
const TOTALS_COLUMN_WIDTH: u16 = 26;
/// The height of a chart in lines, including its title.
const CHART_HEIGHT: u16 = 4;
/// The minimum height of a terminal that shows charts.
const MIN_HEIGHT_WITH_CHARTS: u16 = 34;

pub fn draw(view: &TopScreen, frame: &mut Frame<'_>) {
    let Some(snapshot) = &view.latest else { return };
    let screen = frame.area();
    let notice = notice(view, snapshot);
    let notice_height = if notice.width() > usize::from(screen.width) { 2 } else { 1 };
    let [traffic, problems] = [&snapshot.traffic_rankings, &snapshot.problem_rankings];
    let has_problems = problems.iter().any(|ranking| !ranked_items(ranking).is_empty());
    let with_gap = |is_shown: bool, height: u16| Constraint::Length(if is_shown { height + 1 } else { 0 });
    let [title, notice_area, totals, nodes, traffic_area, problems_area, charts, events] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(notice_height),
        with_gap(true, TOTALS_HEIGHT as u16),
        with_gap(true, snapshot.nodes.items.len() as u16 + 1),
        with_gap(true, rankings_height(traffic)),
        with_gap(has_problems, rankings_height(problems)),
        with_gap(screen.height >= MIN_HEIGHT_WITH_CHARTS, CHART_HEIGHT),
        Constraint::Fill(1),
    ])
    .areas(screen);
    let [cluster_name, node] = [&snapshot.cluster.name, &snapshot.cluster.node].map(format_value);
    frame.render_widget(Line::from(vec![cluster_name.bold(), format!(" via {node}, press q to quit").dim()]), title);
    frame.render_widget(Paragraph::new(notice).wrap(Wrap { trim: true }), notice_area);
    draw_totals(snapshot, frame, totals);
    draw_nodes(snapshot, frame, nodes);
    for (rankings, area) in [(traffic, traffic_area), (problems, problems_area)] {
        rankings.iter().zip(halves(area)).for_each(|(ranking, half)| draw_ranking(ranking, frame, half));
    }
    let [messages_in, messages_out] = halves(Rect { height: charts.height.saturating_sub(1), ..charts });
    draw_chart("Messages in", &view.messages_in, frame, messages_in);
    draw_chart("Messages out", &view.messages_out, frame, messages_out);
    draw_events(snapshot, frame, events);
}

fn halves(area: Rect) -> [Rect; 2] {
    Layout::horizontal([Constraint::Fill(1); 2]).spacing(COLUMN_SPACING).areas(area)
}

/// Returns the line below the title: the last error, or else the cluster's health.
fn notice(view: &TopScreen, snapshot: &ClusterSnapshot) -> Line<'static> {
    if let Some(error) = &view.last_error {
        return Line::from(error.clone().red());
    }
    let health = condition_summary(&snapshot.cluster).map_or_else(Span::default, |text| {
        match snapshot.cluster.health.state.known() {
            Some(ServingState::Serving) => text.green(),
            Some(ServingState::Impaired) => text.yellow(),
            Some(ServingState::NotServing) | None => text.red(),
        }
    });
    let warning = match &snapshot.stats {
        Some(stats) => missing_nodes_warning(&stats.missing_nodes),
        None => Some("warning: some totals are unavailable".to_owned()),
    };
    let warning = warning.map(|warning| format!("; {warning}").yellow());
    [health].into_iter().chain(warning).collect()
}

fn draw_totals(snapshot: &ClusterSnapshot, frame: &mut Frame<'_>, area: Rect) {
    let totals = cluster_totals(snapshot.stats.as_ref(), &snapshot.cluster);
    let columns = totals.chunks(TOTALS_HEIGHT);
    let areas = Layout::horizontal(columns.clone().map(|_| Constraint::Length(TOTALS_COLUMN_WIDTH))).split(area);
    for (column, area) in columns.zip(areas.iter()) {
        let width = column.iter().map(|(label, _)| label.len()).max().unwrap_or_default();
        let line =
            |(label, value): &(&str, String)| Line::from(vec![format!("{label:width$} ").dim(), value.clone().bold()]);
        frame.render_widget(column.iter().map(line).collect::<Text<'_>>(), *area);
    }
}

fn draw_nodes(snapshot: &ClusterSnapshot, frame: &mut Frame<'_>, area: Rect) {
    let mut used_width = 0;
    let fits = |(_, width): &(&str, u16)| {
        used_width += width + COLUMN_SPACING;
        used_width <= area.width + COLUMN_SPACING
    };
    let columns: Vec<(&str, u16)> = NODE_COLUMNS.into_iter().take_while(fits).collect();
    let cell = |index: usize, text: String| {
        let is_number = (2..NODE_COLUMNS.len() - 1).contains(&index);
        Cell::from(if is_number { Text::from(text).right_aligned() } else { Text::from(text) })
    };
    let row = |node: &NodeView| {
        let texts = node_cells(snapshot, node).into_iter().take(columns.len());
        Row::new(texts.enumerate().map(|(index, text)| match (index, text.as_str()) {
            (1, "up") => cell(index, text).green(),
            (1, _) => cell(index, text).red(),
            _ => cell(index, text),
        }))
    };
    let headings = columns.iter().enumerate().map(|(index, (heading, _))| cell(index, (*heading).to_owned()));
    let widths = columns.iter().map(|(_, width)| Constraint::Length(*width));
    let table = Table::new(snapshot.nodes.items.iter().map(row), widths).header(Row::new(headings).dim());
    frame.render_widget(table.column_spacing(COLUMN_SPACING), area);
}

/// Returns a node's text for each of the [`NODE_COLUMNS`].
fn node_cells(snapshot: &ClusterSnapshot, node: &NodeView) -> Vec<String> {
    let status = if node.silent_since.is_some() {
        "silent".to_owned()
    } else if node.leaving {
        "leaving".to_owned()
    } else {
        format_value(&node.state)
    };
    let activity = snapshot.activity.items.iter().find(|other| other.node == node.name);
    let led_groups = snapshot.cluster.groups.iter().filter(|group| group.leader.as_ref() == Some(&node.name)).count();
    let mut cells = vec![format_value(&node.name), status, format_value(&node.connections)];
    // Skip the name and the connections, which the node list has too.
    cells.extend(activity_row(activity.unwrap_or(&NodeLoadHistory::default())).into_iter().skip(2));
    cells.extend([led_groups.to_string(), format_value(&node.mqtt_address)]);
    cells
}

fn ranked_items(ranking: &FetchedRanking) -> &[RankedItem] {
    ranking.response.as_ref().map_or(&[], |response| &response.items)
}

/// Returns the lines that two rankings need side by side, including their titles.
fn rankings_height(rankings: &[FetchedRanking; 2]) -> u16 {
    1 + rankings.iter().map(|ranking| ranked_items(ranking).len()).max().unwrap_or_default().max(1) as u16
}

fn draw_ranking(ranking: &FetchedRanking, frame: &mut Frame<'_>, area: Rect) {
    let block = Block::new().title(ranking.subject.title(ranking.by, None)).title_style(Style::new().bold());
    let placeholder = match &ranking.response {
        Ok(response) if !response.items.is_empty() => {
            let row = |item: &RankedItem| {
                let [value, share] = [item.value.to_string(), format_share(item.value, response.total)].map(Line::from);
                let name = Line::from(format_value(&item.name));
                Row::new([name, value.right_aligned(), share.right_aligned()])
            };
            // The first value is the largest.
            let value_width = response.items[0].value.to_string().len() as u16;
            let widths = [Constraint::Fill(1), Constraint::Length(value_width), Constraint::Length(5)];
            return frame.render_widget(Table::new(response.items.iter().map(row), widths).block(block), area);
        }
        Ok(_) => "none".to_owned(),
        Err(CtlError::Refused { status: 403, .. }) => "needs the operator role".to_owned(),
        Err(error) => error.to_string(),
    };
    frame.render_widget(Paragraph::new(placeholder.dim()).block(block), area);
}

fn draw_chart(title: &str, rates: &VecDeque<u64>, frame: &mut Frame<'_>, area: Rect) {
    let visible_points = rates.len().min(usize::from(area.width));
    let visible = rates.range(rates.len() - visible_points..);
    let peak = visible.clone().max().copied().unwrap_or_default();
    let block = Block::new().title(format!("{title}, peak {peak}/s")).title_style(Style::new().bold());
    frame.render_widget(Sparkline::default().data(visible).style(Color::Cyan).block(block), area);
}

fn draw_events(snapshot: &ClusterSnapshot, frame: &mut Frame<'_>, area: Rect) {
    let row = |event: &EventSummary| {
        let colour = match event.event.as_str() {
            "client.connected" => Color::Green,
            "client.disconnected" | "certificate.rejected" => Color::Red,
            _ => Color::Reset,
        };
        let [_seq, date_and_time, name, _node, subject, detail] = event_cells(event);
        let time = date_and_time.rsplit(' ').next().unwrap_or_default().to_owned();
        Row::new([time, name, subject, detail]).style(colour)
    };
    let widths = [Constraint::Length(8), Constraint::Length(22), Constraint::Fill(1), Constraint::Fill(1)];
    let block = Block::new().title("Latest events").title_style(Style::new().bold());
    frame.render_widget(Table::new(snapshot.events.items.iter().map(row), widths).block(block), area);
}
