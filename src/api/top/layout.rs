//! Layout of the screen of `evenkeel top`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use evenkeel_core::model::{ClusterName, NodeId};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table};

use super::data::{TopSnapshot, request_rates};
use crate::api::client::{CliError, format_number, or_dash};
use crate::api::nodes::{NodeResponse, NodeStateResponse};
use crate::api::operation::join_values;

/// Maximum number of alerts on the screen. The others are only counted.
const ALERTS_MAX: usize = 3;

/// Sort order of the nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SortOrder {
    Connections,
    Requests,
    Score,
    Name,
}

impl SortOrder {
    fn next(self) -> Self {
        match self {
            Self::Connections => Self::Requests,
            Self::Requests => Self::Score,
            Self::Score => Self::Name,
            Self::Name => Self::Connections,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Score => "score",
            Self::Name => "name",
        }
    }
}

/// A column in the list of nodes: its title, its width, the minimum width of the screen on which it is shown, and the
/// function that formats a cell.
struct NodeColumn {
    head: &'static str,
    width: u16,
    screen_width_min: u16,
    text: fn(&NodeResponse, Option<f64>) -> String,
}

const COLUMNS: [NodeColumn; 12] = [
    NodeColumn {
        head: "NODE",
        width: 20,
        screen_width_min: 0,
        text: |node, _| node.id.to_string(),
    },
    NodeColumn {
        head: "POOL",
        width: 16,
        screen_width_min: 110,
        text: |node, _| node.pool.to_string(),
    },
    NodeColumn {
        head: "REGION",
        width: 12,
        screen_width_min: 100,
        text: |node, _| node.region.to_string(),
    },
    NodeColumn {
        head: "ADDRESS",
        width: 24,
        screen_width_min: 140,
        text: |node, _| node.address.to_string(),
    },
    NodeColumn {
        head: "SERVER",
        width: 16,
        screen_width_min: 170,
        text: |node, _| or_dash(node.server.as_ref()),
    },
    NodeColumn {
        head: "STATE",
        width: 10,
        screen_width_min: 0,
        text: |node, _| node_state(node),
    },
    NodeColumn {
        head: "SCORE",
        width: 6,
        screen_width_min: 0,
        text: |node, _| format_number(node.health_score, ""),
    },
    NodeColumn {
        head: "CONN",
        width: 6,
        screen_width_min: 0,
        text: |node, _| node.connections.to_string(),
    },
    NodeColumn {
        head: "REQ/S",
        width: 9,
        screen_width_min: 0,
        text: |_, rate| format_number(rate, ""),
    },
    NodeColumn {
        head: "LATENCY",
        width: 10,
        screen_width_min: 0,
        text: |node, _| format_number(node.latency_ms, " ms"),
    },
    NodeColumn {
        head: "CPU",
        width: 7,
        screen_width_min: 80,
        text: |node, _| format_number(node.cpu_percent, "%"),
    },
    NodeColumn {
        head: "MEMORY",
        width: 10,
        screen_width_min: 120,
        text: |node, _| format_number(node.memory_mb, " MB"),
    },
];

/// Returns the most important part of a node's state.
fn node_state(node: &NodeResponse) -> String {
    let NodeStateResponse {
        admin,
        run,
        verdict,
        local,
    } = &node.state;
    let parts = [
        (admin.as_str(), "enabled"),
        (run.as_str(), "running"),
        (verdict.as_str(), "up"),
        (local.as_str(), "admitted"),
    ];
    parts
        .iter()
        .find(|(word, usual)| word != usual)
        .map_or("up", |(word, _)| word)
        .to_owned()
}

/// The screen of `evenkeel top`, with its data and settings.
pub(crate) struct Screen {
    seen: TopSnapshot,
    rates: BTreeMap<NodeId, f64>,
    /// Error of the last request for data.
    failure: Option<String>,
    sort: SortOrder,
    scroll_offset: usize,
    color: bool,
}

impl Screen {
    pub(crate) fn new(seen: TopSnapshot, color: bool) -> Self {
        Self {
            seen,
            rates: BTreeMap::new(),
            failure: None,
            sort: SortOrder::Connections,
            scroll_offset: 0,
            color,
        }
    }

    /// Updates the data on the screen, or shows the error if the request for data failed.
    pub(crate) fn update(&mut self, seen: Result<TopSnapshot, CliError>) {
        match seen {
            Ok(seen) => {
                self.rates = request_rates(&self.seen, &seen);
                self.seen = seen;
                self.failure = None;
                // The list may have become shorter than the position to which the user has scrolled.
                self.scroll(0);
            }
            Err(CliError::Failed { message, .. }) => self.failure = Some(message),
            Err(_) => self.failure = Some("the request to the API failed".to_owned()),
        }
    }

    pub(crate) fn sort_by_next(&mut self) {
        self.sort = self.sort.next();
    }

    pub(crate) fn scroll(&mut self, by: isize) {
        self.scroll_offset = self
            .scroll_offset
            .saturating_add_signed(by)
            .min(self.seen.nodes.len().saturating_sub(1));
    }

    pub(crate) fn draw(&self, frame: &mut Frame<'_>) {
        let head = self.header_lines();
        let height = u16::try_from(head.len()).unwrap_or(u16::MAX);
        let [above, nodes, keys] =
            Layout::vertical([Constraint::Length(height), Constraint::Min(2), Constraint::Length(1)])
                .areas(frame.area());
        frame.render_widget(Paragraph::new(head), above);
        self.draw_nodes(frame, nodes);
        let key_help = format!(
            "q quit   s sort by {}   \u{2191}\u{2193} scroll",
            self.sort.next().name()
        );
        frame.render_widget(
            Paragraph::new(key_help).style(Style::new().add_modifier(Modifier::DIM)),
            keys,
        );
    }

    /// Colors a state by its meaning.
    fn colored_state(&self, word: String) -> Span<'static> {
        let color = match word.as_str() {
            "up" => Color::Green,
            "down" | "dead" => Color::Red,
            "-" => Color::Reset,
            _ => Color::Yellow,
        };
        if self.color {
            Span::styled(word, Style::new().fg(color))
        } else {
            Span::raw(word)
        }
    }

    /// Returns the lines above the table: a summary of the cluster, the warnings, and an empty line.
    fn header_lines(&self) -> Vec<Line<'static>> {
        let TopSnapshot {
            cluster,
            leader,
            alerts,
            ..
        } = &self.seen;
        let peers = &cluster.peers;
        let nodes = &cluster.nodes;
        let name = cluster.name.as_ref().map_or("no cluster", ClusterName::as_str);
        let leader_text = leader
            .leader
            .as_ref()
            .map_or_else(|| "no leader".to_owned(), |peer| format!("leader {}", peer.id));

        let mut lines = vec![
            Line::from(format!(
                "{name}   connected to {}   {leader_text}, term {}",
                cluster.peer, leader.term
            )),
            Line::from(format!(
                "peers {} of {} alive   nodes {} of {} usable, {} down   alerts {}   requests {}",
                peers.alive,
                peers.total,
                nodes.usable,
                nodes.total,
                nodes.down,
                alerts.len(),
                format_number(self.rates.values().copied().reduce(|sum, rate| sum + rate), "/s"),
            )),
        ];

        let warning_style = if self.color {
            Style::new().fg(Color::Yellow)
        } else {
            Style::new()
        };
        for warning in self.warnings() {
            lines.push(Line::styled(warning, warning_style));
        }

        lines.push(Line::default());
        lines
    }

    /// Returns the warnings of the header: active alerts, missing peers, and the error of the last refresh.
    fn warnings(&self) -> Vec<String> {
        let TopSnapshot { cluster, alerts, .. } = &self.seen;
        let mut warnings = Vec::new();
        for alert in alerts.iter().take(ALERTS_MAX) {
            let silenced = if alert.silence.is_none() { "" } else { " (silenced)" };
            warnings.push(format!("! {}{silenced}", alert.alert.summary));
        }
        if alerts.len() > ALERTS_MAX {
            warnings.push(format!(
                "! and {} more, see `evenkeel alerts`",
                alerts.len() - ALERTS_MAX
            ));
        }

        let missing = join_values(&cluster.missing_peers);
        if !missing.is_empty() {
            warnings.push(format!("no response from {missing}"));
        }
        if let Some(why) = &self.failure {
            warnings.push(format!("not up to date: {why}"));
        }

        warnings
    }

    /// Draws the table of nodes, with the columns and rows that fit into `area`.
    fn draw_nodes(&self, frame: &mut Frame<'_>, area: Rect) {
        let columns: Vec<&NodeColumn> = COLUMNS
            .iter()
            .filter(|column| column.screen_width_min <= area.width)
            .collect();

        let nodes = self.sorted_nodes();
        let shown = nodes.iter().skip(self.scroll_offset).take(area.height.into());
        let rows = shown.map(|node| {
            Row::new(columns.iter().map(|column| {
                let text = (column.text)(node, self.rates.get(&node.id).copied());
                if column.head == "STATE" {
                    Cell::from(self.colored_state(text))
                } else {
                    Cell::from(text)
                }
            }))
        });

        let bold = Style::new().add_modifier(Modifier::BOLD);
        let heads = Row::new(columns.iter().map(|column| column.head)).style(bold);
        let widths = columns.iter().map(|column| Constraint::Length(column.width));
        frame.render_widget(Table::new(rows, widths).header(heads), area);
    }

    /// Returns the nodes in the order that the user has chosen.
    fn sorted_nodes(&self) -> Vec<&NodeResponse> {
        let rate = |node: &NodeResponse| self.rates.get(&node.id).copied().unwrap_or(0.0);

        let mut nodes: Vec<&NodeResponse> = self.seen.nodes.iter().collect();
        match self.sort {
            // The API returns the nodes sorted by name.
            SortOrder::Name => {}
            SortOrder::Connections => nodes.sort_by_key(|node| Reverse(node.connections)),
            SortOrder::Requests => {
                nodes.sort_by(|a, b| rate(b).total_cmp(&rate(a)));
            }
            // The lowest scores come first.
            SortOrder::Score => nodes.sort_by(|a, b| a.health_score.total_cmp(&b.health_score)),
        }
        nodes
    }
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

    fn snapshot(requests: u64) -> TopSnapshot {
        let node = |id: &str, verdict: &str, connections: u32| {
            json!({
                "id": id, "pool": "web", "region": "eu-west", "address": "10.0.1.10:8000", "server": null,
                "state": { "admin": "enabled", "run": "running", "verdict": verdict, "local": "admitted" },
                "health_score": 87.3, "connections": connections, "latency_ms": 1.25, "cpu_percent": null,
                "memory_mb": 120.0,
            })
        };
        let counters = |peer: &str| {
            complete(
                &json!({ "peer": peer, "region": "eu-west", "uptime_s": requests / 100, "nodes": { "web-1": requests } }),
            )
        };
        TopSnapshot {
            counters: vec![counters("ams-1"), counters("fra-1")],
            cluster: complete(&json!({
                "name": "prod", "peer": "ams-1", "peers": { "alive": 2, "total": 3 },
                "nodes": { "usable": 1, "total": 2, "down": 1 }, "missing_peers": ["waw-1"],
            })),
            leader: complete(&json!({ "leader": { "id": "fra-1" }, "term": 4 })),
            alerts: vec![complete(&json!({ "summary": "node web-2 is down" }))],
            nodes: complete(&json!([node("web-1", "up", 3), node("web-2", "down", 9)])),
        }
    }

    fn text(screen: &Screen, width: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, 12)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn a_narrow_screen_hides_columns_and_nodes_can_be_sorted() {
        let mut screen = Screen::new(snapshot(100), false);
        let narrow = text(&screen, 80);
        for expected in [
            "prod   connected to ams-1   leader fra-1, term 4",
            "! node web-2 is down",
            "no response from waw-1",
            "web-1",
            "87.3",
        ] {
            assert!(narrow.contains(expected), "{expected}\n{narrow}");
        }
        assert!(!narrow.contains("ADDRESS"));
        assert!(text(&screen, 200).contains("10.0.1.10:8000"));
        let position = |text: &str, word: &str| text.find(word).unwrap();
        assert!(
            position(&narrow, "web-2  ") < position(&narrow, "web-1  "),
            "the node with the most connections comes first"
        );
        (0..3).for_each(|_| screen.sort_by_next());
        let by_name = text(&screen, 80);
        assert!(position(&by_name, "web-1  ") < position(&by_name, "web-2  "));
        screen.update(Err(CliError::new("the request failed", "")));
        assert!(text(&screen, 80).contains("not up to date: the request failed"));
    }

    #[test]
    fn a_list_that_has_become_shorter_stays_visible() {
        let mut screen = Screen::new(snapshot(100), false);
        screen.scroll(1);
        let mut shorter = snapshot(100);
        shorter.nodes.truncate(1);
        screen.update(Ok(shorter));
        let shown = text(&screen, 80);
        assert!(shown.contains("web-1"), "{shown}");
    }

    #[test]
    fn request_rates_are_those_of_all_peers() {
        let mut screen = Screen::new(snapshot(100), false);
        screen.update(Ok(snapshot(300)));
        assert_eq!(Vec::from_iter(screen.rates.values().copied()), [200.0, 0.0]);
        assert!(text(&screen, 100).contains("requests 200.0/s"));
    }
}
