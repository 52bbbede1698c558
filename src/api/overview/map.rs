//! The picture of the cluster: a card for each region with its peers, and arrows for the traffic between regions. The
//! cards also name each flow, for narrow screens and for screen readers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use evenkeel_core::model::{PeerState, RegionName};
use maud::{Markup, html};

use super::groups::{NodeGroup, usable_nodes};
use crate::api::dashboard::live_traffic::LiveTraffic;
use crate::api::dashboard::{SubjectKind, format_measurement};
use crate::api::peers::PeerResponse;
use crate::api::peers::page::PeerList;

/// Maximum number of regions that fit into one row, which the arrows need.
const ROW_MAX: usize = 5;
const REGIONS_MAX: usize = 40;
/// Maximum number of peers in a card.
const PEERS_MAX: usize = 24;
/// Heights in pixels: of an arrow to the next card, of each further card that it spans, and of its label.
const ARROW_HEIGHT: usize = 20;
const ARROW_STEP: usize = 42;
const LABEL_HEIGHT: usize = 22;

/// Requests from the peers of one card to the nodes of another one.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Flow {
    from: usize,
    to: usize,
    per_second: f64,
}

impl Flow {
    fn rate_text(&self) -> String {
        let rounded = (self.per_second * 10.0).round() / 10.0;
        format_measurement(
            Some(if self.per_second < 1.0 {
                self.per_second
            } else {
                rounded
            }),
            "/s",
        )
    }
}

/// Draws a card for each region that has peers or nodes, and arrows for the traffic between the cards. `regions` lists
/// the regions with nodes.
pub(crate) fn cluster_map(list: &PeerList<'_>, regions: &[NodeGroup], traffic: Option<&LiveTraffic>) -> Markup {
    let peer_regions = list
        .peers
        .iter()
        .filter_map(|peer| peer.region.as_ref())
        .map(RegionName::as_str);
    let all_names: BTreeSet<&str> = peer_regions
        .chain(regions.iter().map(|region| region.name.as_str()))
        .collect();
    let left_out = all_names.len().saturating_sub(REGIONS_MAX);
    let names = Vec::from_iter(all_names.into_iter().take(REGIONS_MAX));

    let flows = traffic.map_or_else(Vec::new, |traffic| flows_between_cards(traffic, &names));
    let unheld_addresses = traffic
        .iter()
        .flat_map(|traffic| &traffic.addresses)
        .filter(|floating| floating.holder.is_none());

    let arrows_above = arrows(&flows, names.len(), true);
    let arrows_below = arrows(&flows, names.len(), false);

    html! {
        section.map.row[names.len() <= ROW_MAX] aria-labelledby="cluster" data-pending[traffic.is_none()] {
            h2 #cluster { "Cluster" }
            (arrows_above)
            ul.regions {
                @for (card, name) in names.iter().enumerate() {
                    li data-key=(name) {
                        div.region {
                            (region_head(name, regions.iter().find(|region| region.name == *name)))
                            (peer_chips(list, name, traffic))
                            (flow_lines(&flows, card, &names))
                        }
                    }
                }
            }
            (arrows_below)
            @if left_out > 0 { p.quiet { "And " (left_out) " more regions." } }
            @if list.leader.leader.is_none() { p.warning { "! There is no leader." } }
            @for floating in unheld_addresses { p.critical { "\u{2715} No peer holds " (floating.address) "." } }
        }
    }
}

/// Returns the flows between the regions that have a card. `names` has these regions in the order of the cards.
fn flows_between_cards(traffic: &LiveTraffic, names: &[&str]) -> Vec<Flow> {
    let card_of = |region: &RegionName| names.iter().position(|name| *name == region.as_str());

    let mut flows = Vec::new();
    for ((from, to), &per_second) in &traffic.flows {
        if per_second > 0.0
            && let Some(from) = card_of(from)
            && let Some(to) = card_of(to)
        {
            flows.push(Flow { from, to, per_second });
        }
    }
    flows
}

fn region_head(name: &str, nodes: Option<&NodeGroup>) -> Markup {
    html! {
        div.region-head {
            @match nodes {
                Some(nodes) => {
                    h3 { a href=(SubjectKind::Region.page_path(name)) { (name) } }
                    span {
                        (usable_nodes(nodes.usable, nodes.total)) (if nodes.total == 1 { " node" } else { " nodes" })
                        @for state in &nodes.state { ", " (state) }
                    }
                }
                None => { h3 { (name) } span.quiet { "no nodes" } }
            }
        }
    }
}

/// Shows up to `PEERS_MAX` peers of a region. The leader, holders of floating addresses and missing peers come first.
fn peer_chips(list: &PeerList<'_>, region: &str, traffic: Option<&LiveTraffic>) -> Markup {
    let mut peers = Vec::from_iter(
        list.peers
            .iter()
            .filter(|peer| peer.region.as_ref().is_some_and(|name| name.as_str() == region)),
    );

    let comes_last = |peer: &PeerResponse| {
        peer.state == PeerState::Alive && !list.is_leader(peer) && held_addresses(peer, traffic).is_empty()
    };
    // Comparing the lengths of names puts `lb-9` before `lb-10`.
    peers.sort_by_key(|peer| (comes_last(peer), peer.page_key().len(), &peer.id));

    html! {
        ul.peers {
            @for peer in peers.iter().take(PEERS_MAX) {
                @let (class, symbol, word) = peer.class_symbol_word();
                li data-key=(peer.page_key()) {
                    span.(class) aria-hidden="true" { (symbol) } " "
                    a href=(format!("/ui/peers#peer-{}", peer.page_key())) { (peer.page_key()) }
                    " " span.(if class == "ok" { "hidden" } else { class }) { (word) }
                    @if list.is_leader(peer) { " " span.badge.empty { "leader" } }
                    @for address in held_addresses(peer, traffic) {
                        " " span.badge.healthy { span.hidden { "holds " } (address) }
                    }
                }
            }
            @if peers.len() > PEERS_MAX { li.quiet { "and " (peers.len() - PEERS_MAX) " more" } }
            @if peers.is_empty() { li.quiet { "no peers" } }
        }
    }
}

/// Returns the floating addresses that a peer holds.
fn held_addresses(peer: &PeerResponse, traffic: Option<&LiveTraffic>) -> Vec<IpAddr> {
    let (Some(id), Some(traffic)) = (&peer.id, traffic) else {
        return Vec::new();
    };
    traffic
        .addresses
        .iter()
        .filter(|floating| floating.holder.as_ref() == Some(id))
        .map(|floating| floating.address)
        .collect()
}

/// Says where the peers of a card send their requests.
fn flow_lines(flows: &[Flow], card: usize, names: &[&str]) -> Markup {
    let mut own = Vec::from_iter(flows.iter().filter(|flow| flow.from == card));
    own.sort_by_key(|flow| flow.to != card);
    html! {
        p.quiet {
            @for (number, flow) in own.iter().enumerate() {
                @if number > 0 { ", " }
                span.one-line {
                    strong { (flow.rate_text()) }
                    @if flow.to == card { " served here" } @else { " to " (names[flow.to]) }
                }
            }
        }
    }
}

/// Draws one band of arrows: those that point right, above the cards (`is_above`), or those that point left, below
/// the cards. Draws no arrows if the cards need more than one row.
fn arrows(flows: &[Flow], cards: usize, is_above: bool) -> Markup {
    let fits_one_row = cards <= ROW_MAX;
    let is_in_band = |flow: &Flow| {
        if is_above {
            flow.from < flow.to
        } else {
            flow.from > flow.to
        }
    };
    let drawn = Vec::from_iter(flows.iter().filter(|flow| fits_one_row && is_in_band(flow)));
    let band_height = drawn
        .iter()
        .map(|flow| arc_height(flow) + LABEL_HEIGHT)
        .max()
        .unwrap_or_default();

    html! {
        svg.arrows width="100%" height=(band_height) aria-hidden="true" {
            @for flow in drawn { (arrow(flow, cards, band_height)) }
        }
    }
}

/// Returns the height in pixels of the arc between two different cards.
fn arc_height(flow: &Flow) -> usize {
    let cards_between = flow.from.abs_diff(flow.to) - 1;
    ARROW_HEIGHT + cards_between * ARROW_STEP
}

/// Draws the arc, the tip and the label of one arrow. Horizontal positions are percentages, so that they follow the
/// cards at any width while the label keeps its size.
fn arrow(flow: &Flow, cards: usize, band_height: usize) -> Markup {
    let middle_of = |card: usize| card as f64 + 0.5;
    let percent = |card_widths: f64| 100.0 * card_widths / cards as f64;
    // Longer arrows end nearer to the middle of a card, so that no two of them meet.
    let inset = 0.3 / flow.from.abs_diff(flow.to) as f64;
    let left = percent(middle_of(flow.from.min(flow.to)) + inset);
    let right = percent(middle_of(flow.from.max(flow.to)) - inset);

    let height = arc_height(flow);
    let points_right = flow.from < flow.to;
    let layout = if points_right {
        // The arrow is above the cards, so it ends at the bottom of its band.
        ArrowLayout {
            arc_shape: "M0 30C0 -10 100 -10 100 30",
            arc_y: band_height - height,
            tip_shape: "M1 0l-9 -6l9 -5z",
            tip_x: right,
            tip_y: band_height,
            label_y: band_height - height - 7,
        }
    } else {
        // The arrow is below the cards, so it ends at the top of its band.
        ArrowLayout {
            arc_shape: "M100 0C100 40 0 40 0 0",
            arc_y: 0,
            tip_shape: "M-1 0l9 6l-9 5z",
            tip_x: left,
            tip_y: 0,
            label_y: height + 16,
        }
    };

    html! {
        svg x=(format!("{left:.1}%")) y=(layout.arc_y) width=(format!("{:.1}%", right - left)) height=(height)
            viewBox="0 0 100 30" preserveAspectRatio="none" {
            path.flow d=(layout.arc_shape) {}
        }
        svg x=(format!("{:.1}%", layout.tip_x)) y=(layout.tip_y) { path d=(layout.tip_shape) {} }
        text x=(format!("{:.1}%", (left + right) / 2.0)) y=(layout.label_y) { (flow.rate_text()) }
    }
}

/// The parts of an arrow that depend on its direction. Shapes are SVG paths, `x` is in percent, and `y` in pixels.
struct ArrowLayout {
    arc_shape: &'static str,
    arc_y: usize,
    tip_shape: &'static str,
    tip_x: f64,
    tip_y: usize,
    label_y: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arrow_ends_at_the_card_whose_nodes_get_the_requests() {
        let flows = [(0, 0, 9.0), (0, 1, 5.0), (1, 0, 2.0)].map(|(from, to, per_second)| Flow { from, to, per_second });
        let [above, below] = [true, false].map(|is_above| arrows(&flows, 2, is_above).into_string());
        assert!(
            above.contains("<svg x=\"60.0%\" y=\"42\">") && above.contains(">5\u{a0}/s<"),
            "{above}"
        );
        assert!(
            below.contains("<svg x=\"40.0%\" y=\"0\">") && below.contains(">2\u{a0}/s<"),
            "{below}"
        );
        assert_eq!((above.matches("<text").count(), below.matches("<text").count()), (1, 1));
        assert!(!arrows(&flows, ROW_MAX + 1, true).into_string().contains("<text"));
    }
}
