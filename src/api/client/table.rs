//! Tables with aligned columns and without borders, so that they are also easy to process in a pipe. They have colors
//! on a terminal, and leave out optional columns if it is too narrow.

use comfy_table::{Attribute, Cell, CellAlignment, Color, ColumnConstraint, ContentArrangement, presets};

use super::format::missing_peers_text;
use super::terminal;
use crate::api::operation::list::ListResponse;

/// A column of a table: its title, and the function that formats a cell. `>` before the title aligns the column to the
/// right, for numbers. `~` before that marks an optional column: if the terminal is too narrow, these are hidden, the
/// last one first.
pub(crate) type Column<R> = (&'static str, fn(&R) -> String);

/// Formats rows as a table.
pub(crate) fn format_table<'r, R: 'r>(
    columns: &[Column<R>],
    rows: impl IntoIterator<Item = &'r R>,
    color: bool,
) -> String {
    let titles: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    let mut table = OutputTable::new(&titles, color);
    for row in rows {
        table.add_row(columns.iter().map(|(_, cell)| cell(row)));
    }
    table.to_text()
}

/// Formats a list as a table. If the list is empty, the sentence `empty` replaces the table.
pub(crate) fn format_list<R>(columns: &[Column<R>], rows: &[R], empty: &str, color: bool) -> String {
    if rows.is_empty() {
        format!("{empty}\n")
    } else {
        format_table(columns, rows, color)
    }
}

/// Formats a list like [`format_list`], and names the peers whose data it lacks.
pub(crate) fn format_response<R>(columns: &[Column<R>], list: &ListResponse<R>, empty: &str, color: bool) -> String {
    format_list(columns, &list.items, empty, color) + &missing_peers_text(&list.missing_peers)
}

/// A table for the output of a command.
struct OutputTable {
    table: comfy_table::Table,
    color: bool,
    /// Indexes of the optional columns, which are hidden if the terminal is too narrow.
    optional_columns: Vec<usize>,
    /// Width of the terminal; `None` if the output is not a terminal, which gets all columns.
    width: Option<u16>,
}

/// Returns the color of a health verdict, a status or the state of a component.
fn state_color(word: &str) -> Option<Color> {
    match word {
        "up" | "healthy" | "running" => Some(Color::Green),
        "degraded" | "restarting" | "starting" | "ejected" | "unknown" => Some(Color::Yellow),
        "down" | "unhealthy" | "given_up" => Some(Color::Red),
        _ => None,
    }
}

impl OutputTable {
    /// Creates a table with columns of these titles, which have the marks of [`Column`].
    fn new(columns: &[&str], color: bool) -> Self {
        Self::with_width(columns, color, terminal::width())
    }

    /// Creates an empty table for a terminal of this width. A title in `columns` may begin with `~` for an optional
    /// column, and then with `>` for alignment to the right, as in `~>ERRORS`.
    fn with_width(columns: &[&str], color: bool, width: Option<u16>) -> Self {
        let mut table = comfy_table::Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled)
            .force_no_tty();
        if color {
            table.enforce_styling();
        }

        let header = columns
            .iter()
            .map(|name| Cell::new(name.trim_start_matches(['~', '>'])).add_attribute(Attribute::Bold));
        table.set_header(header);

        for (index, name) in columns.iter().enumerate() {
            if let Some(column) = table.column_mut(index) {
                column.set_padding((0, 2));
                if name.trim_start_matches('~').starts_with('>') {
                    column.set_cell_alignment(CellAlignment::Right);
                }
            }
        }

        let optional_columns = columns
            .iter()
            .enumerate()
            .filter(|(_, name)| name.starts_with('~'))
            .map(|(index, _)| index)
            .collect();
        Self {
            table,
            color,
            optional_columns,
            width,
        }
    }

    /// Adds a row to the table. States get a color.
    fn add_row(&mut self, cells: impl IntoIterator<Item = String>) {
        let color = self.color;
        self.table.add_row(cells.into_iter().map(|text| {
            let tone = if color { state_color(&text) } else { None };
            let cell = Cell::new(text);
            match tone {
                Some(tone) => cell.fg(tone),
                None => cell,
            }
        }));
    }

    /// Formats the table, without spaces at the ends of the lines.
    fn to_text(&self) -> String {
        let mut table = self.table.clone();
        // Hide optional columns from the right, until the rest fits.
        for index in self.optional_columns.iter().rev() {
            let needed = visible_width(&table);
            if self.width.is_none_or(|width| needed <= usize::from(width)) {
                break;
            }

            if let Some(column) = table.column_mut(*index) {
                column.set_constraint(ColumnConstraint::Hidden);
            }
        }

        let mut text = table.trim_fmt();
        text.push('\n');
        text
    }
}

/// Returns the total width of the columns that are not hidden.
fn visible_width(table: &comfy_table::Table) -> usize {
    let is_visible = |index: usize| table.column(index).is_some_and(|column| !column.is_hidden());
    let widths = table.column_max_content_widths();
    let visible = widths.iter().enumerate().filter(|(index, _)| is_visible(*index));
    // Each column is followed by two spaces. With colors, this includes the last one.
    visible.map(|(_, width)| usize::from(*width) + 2).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(color: bool) -> String {
        let mut table = OutputTable::new(&["NODE", "VERDICT", ">IN FLIGHT"], color);
        table.add_row(["web-1", "up", "7"].map(str::to_owned));
        table.add_row(["a-longer-name", "down", "123"].map(str::to_owned));
        table.to_text()
    }

    #[test]
    fn optional_columns_are_hidden_on_a_narrow_terminal() {
        let lines = |width| {
            let mut table = OutputTable::with_width(&["NODE", "~POOL", "VERDICT", "~>REQUESTS"], false, width);
            table.add_row(["web-1", "web", "up", "7"].map(str::to_owned));
            table
                .to_text()
                .lines()
                .next()
                .unwrap()
                .split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        assert_eq!(lines(None), ["NODE", "POOL", "VERDICT", "REQUESTS"]);
        assert_eq!(lines(Some(80)), ["NODE", "POOL", "VERDICT", "REQUESTS"]);
        assert_eq!(lines(Some(24)), ["NODE", "POOL", "VERDICT"]);
        assert_eq!(lines(Some(5)), ["NODE", "VERDICT"]);
    }

    #[test]
    fn columns_are_aligned_and_plain_in_a_pipe() {
        let expected = "\
NODE           VERDICT  IN FLIGHT
web-1          up               7
a-longer-name  down           123
";
        assert_eq!(sample(false), expected);
    }

    #[test]
    fn states_are_colored_on_a_terminal() {
        // crossterm reads `NO_COLOR` itself.
        crossterm::style::force_color_output(true);
        let shown = sample(true);
        assert!(shown.contains("\u{1b}[38;5;10mup"), "{shown:?}");
        assert!(shown.contains("\u{1b}[38;5;9mdown"), "{shown:?}");
        assert!(!shown.contains("\u{1b}[38;5;10mweb-1"), "{shown:?}");
    }
}
