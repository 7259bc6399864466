//! Renders the screen of `rollcall top`: the header, the node table, two charts and the latest events.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Block, Cell, Paragraph, Row, Sparkline, Table};
use rollcall_terminal::format_value;
use serde_json::Value;

use super::{ClusterSnapshot, TopScreen};
use crate::events::format_event_row as event_line;
use crate::status::{activity_row, condition_summary};

/// The heading and width of each column of the node table.
const NODE_COLUMNS: [(&str, u16); 9] = [
    ("NODE", 16),
    ("STATE", 9),
    ("CONNECTIONS", 11),
    ("IN/S", 9),
    ("OUT/S", 9),
    ("CPU", 9),
    ("MEMORY", 9),
    ("LEADS", 7),
    ("MQTT", 21),
];
/// The height of a chart in lines, including its title.
const CHART_HEIGHT: u16 = 5;

pub fn draw(view: &TopScreen, frame: &mut Frame<'_>) {
    let Some(snapshot) = &view.latest else { return };
    let nodes = items(&snapshot.nodes);
    let rows = nodes.len() as u16 + 1;
    let parts =
        [Constraint::Length(2), Constraint::Length(rows + 1), Constraint::Length(CHART_HEIGHT), Constraint::Fill(1)];
    let [head, table, charts, events] = Layout::vertical(parts).areas(frame.area());
    frame.render_widget(header(view, snapshot), head);
    draw_nodes(snapshot, nodes, frame, table);
    let [received, sent] = Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1)]).spacing(2).areas(charts);
    draw_chart("Messages from clients", &view.received, frame, received);
    draw_chart("Messages to clients", &view.sent, frame, sent);
    draw_events(snapshot, frame, events);
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

fn header(view: &TopScreen, snapshot: &ClusterSnapshot) -> Text<'static> {
    let cluster = &snapshot.cluster;
    let summary = format!(
        "{}: {} connected, {} sessions, event {}, as seen by {}",
        format_value(&cluster["name"]),
        cluster["connections"],
        cluster["sessions"],
        cluster["seq"],
        format_value(&cluster["node"]),
    );
    let quit = "press q to quit".dim();
    let second = match (&view.last_error, condition_summary(cluster)) {
        (Some(error), _) => Line::from(error.clone()).red(),
        (None, Some((text, "serving"))) => Line::from(vec![text.green(), "  ".into(), quit]),
        (None, Some((text, "impaired"))) => Line::from(vec![text.yellow(), "  ".into(), quit]),
        (None, Some((text, _))) => Line::from(text).red(),
        (None, None) => Line::from(quit),
    };
    Text::from(vec![Line::from(summary).bold(), second])
}

fn draw_nodes(snapshot: &ClusterSnapshot, nodes: &[Value], frame: &mut Frame<'_>, area: Rect) {
    let row = |node: &Value| {
        let state = if node["leaving"] == true { "leaving".to_owned() } else { format_value(&node["state"]) };
        let state = if node["silent_since"].is_null() { state } else { "silent".to_owned() };
        let colour = if state == "up" { Color::Green } else { Color::Red };
        let activity = items(&snapshot.activity).iter().find(|other| other["node"] == node["name"]);
        // The cells are name, connections, in, out, CPU and memory.
        let counted = activity.map_or_else(|| vec!["-".to_owned(); 6], activity_row);
        let groups = snapshot.cluster["groups"].as_array().into_iter().flatten();
        let leads = groups.filter(|group| group["leader"] == node["name"]).count();
        let numbers = [format_value(&node["connections"])]
            .into_iter()
            .chain(counted.into_iter().skip(2))
            .chain([leads.to_string()]);
        let cells = [Cell::from(format_value(&node["name"])), Cell::from(state).style(colour)];
        let numbers = numbers.map(|number| Cell::from(Text::from(number).right_aligned()));
        Row::new(cells.into_iter().chain(numbers).chain([Cell::from(format_value(&node["mqtt_address"]))]))
    };
    let head = NODE_COLUMNS.iter().enumerate().map(|(index, (name, _))| {
        let is_number = (2..NODE_COLUMNS.len() - 1).contains(&index);
        Cell::from(if is_number { Text::from(*name).right_aligned() } else { Text::from(*name) })
    });
    let widths = NODE_COLUMNS.map(|(_, width)| Constraint::Length(width));
    let table = Table::new(nodes.iter().map(row), widths).header(Row::new(head).style(Style::new().dim()));
    frame.render_widget(table.column_spacing(2), area);
}

fn draw_chart(title: &str, rates: &std::collections::VecDeque<u64>, frame: &mut Frame<'_>, area: Rect) {
    let newest = rates.back().copied().unwrap_or_default();
    let block = Block::new().title(format!("{title}: {newest} per second"));
    let visible_points = rates.len().min(usize::from(area.width));
    let sparkline = Sparkline::default().data(rates.range(rates.len() - visible_points..)).style(Color::Cyan);
    frame.render_widget(sparkline.block(block), area);
}

fn draw_events(snapshot: &ClusterSnapshot, frame: &mut Frame<'_>, area: Rect) {
    let lines = items(&snapshot.events).iter().map(|event| {
        let colour = match event["event"].as_str() {
            Some("client.connected") => Color::Green,
            Some("client.disconnected" | "certificate.rejected") => Color::Red,
            Some(_) | None => Color::Reset,
        };
        Line::from(event_line(event)).style(colour)
    });
    let block = Block::new().title("Latest events").title_style(Style::new().bold());
    frame.render_widget(Paragraph::new(lines.collect::<Vec<_>>()).block(block), area);
}
