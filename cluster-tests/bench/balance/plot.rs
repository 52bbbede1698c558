//! Draws the figure that matters most in each scenario, for Evenkeel and the best rival. The README shows the result.

use super::ClientFigures;
use super::scenarios::{BalanceScenario, Headline};

const ROW_HEIGHT: usize = 52;
/// Position at which the bars begin, and the length of the longer one in each row.
const BARS_LEFT: usize = 270;
const BAR_LENGTH: f64 = 290.0;

/// The results of one scenario.
pub(super) struct PlotRow {
    pub(super) scenario: BalanceScenario,
    pub(super) ours: ClientFigures,
    pub(super) rivals: Vec<(&'static str, ClientFigures)>,
}

/// Returns an SVG image. It has a background of its own, so that it can be read on dark pages too.
pub(super) fn draw(rows: &[PlotRow]) -> String {
    let height = ROW_HEIGHT * rows.len() + 16;
    let drawn: String = rows
        .iter()
        .enumerate()
        .map(|(index, row)| draw_row(row, 14 + ROW_HEIGHT * index))
        .collect();
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 {height}" width="760" font-family="sans-serif" font-size="13" fill="#1f2328">
<rect width="100%" height="100%" rx="6" fill="#fff"/>
{drawn}</svg>
"##
    )
}

fn draw_row(row: &PlotRow, top: usize) -> String {
    let (caption, unit, decimals, read): (_, _, _, fn(&ClientFigures) -> f64) = match row.scenario.headline {
        Headline::Median => ("median time", "ms", 0, |figures| figures.median_ms),
        Headline::P99 => ("99th percentile", "ms", 0, |figures| figures.p99_ms),
        Headline::Hurt => ("failed or late requests", "%", 2, |figures| figures.hurt_percent),
    };
    let rivals = row.rivals.iter().map(|(name, figures)| (*name, read(figures)));
    let Some((rival, theirs)) = rivals.min_by(|first, second| first.1.total_cmp(&second.1)) else {
        return String::new();
    };
    let ours = read(&row.ours);

    let bar = |name: &str, value: f64, color: &str, top: usize| {
        let length = (BAR_LENGTH * value / ours.max(theirs)).max(1.0);
        let label = format!("{value:.decimals$} {unit}, {}", name.replace([',', '`'], ""));
        format!(
            r#"<g transform="translate({BARS_LEFT} {top})"><rect width="{length:.0}" height="16" fill="{color}"/><text x="{:.0}" y="13">{label}</text></g>"#,
            length + 6.0
        )
    };
    format!(
        "<g transform=\"translate(14 {top})\"><text y=\"13\" font-weight=\"bold\">{}</text><text y=\"32\">{caption}</text></g>\n{}\n{}\n",
        row.scenario.title,
        bar("Evenkeel", ours, "#0969da", top),
        bar(rival, theirs, "#afb8c1", top + 19),
    )
}
