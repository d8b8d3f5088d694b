//! Human-readable tables with aligned columns.
//!
//! Widths are measured in terminal columns, so wide characters do not break the alignment. The last column is not
//! padded.

use clap::builder::styling::{AnsiColor, Style};

use crate::output::text::{one_line, truncate, width, wrap};

/// Number of spaces between columns.
const GAP: usize = 2;
/// A column is never truncated to fewer terminal columns than this.
const TRUNCATED_WIDTH_MIN: usize = 8;
/// A column up to this width is never truncated. The word "exclusive" fits.
const UNTRUNCATED_WIDTH_MAX: usize = 9;

/// How text is laid out for its reader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Terminal columns per line, or `None` if line length is unlimited.
    pub(crate) columns: Option<usize>,
    pub(crate) has_colour: bool,
}

impl Layout {
    /// Applies this style to `text`, if colour is enabled.
    pub(crate) fn paint(self, style: Style, text: &str) -> String {
        if self.has_colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }

    /// Wraps `text` into lines that fit. Each line ends with a line break.
    pub(crate) fn wrap(self, text: &str) -> String {
        wrap(text, self.columns.unwrap_or(usize::MAX))
    }

    /// Like [`Layout::wrap`], but indents each line by `indent` spaces.
    pub(crate) fn wrap_indented(self, indent: usize, text: &str) -> String {
        let columns = self.columns.map_or(usize::MAX, |columns| columns.saturating_sub(indent));
        wrap(text, columns).lines().map(|line| format!("{:indent$}{line}\n", "")).collect()
    }
}

pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const WARNING: Style = AnsiColor::Yellow.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default();
const TITLE: Style = Style::new().bold();

/// The alignment of a column's text. Only left-aligned text is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// Rows under a header.
#[derive(Debug)]
pub(crate) struct Table {
    columns: Vec<(&'static str, Align)>,
    rows: Vec<(Style, Vec<String>)>,
    /// The width of the widest text in each column.
    widths: Vec<usize>,
}

impl Table {
    pub(crate) fn new(columns: &[(&'static str, Align)]) -> Self {
        let widths = columns.iter().map(|(title, _)| width(title)).collect();
        Table { columns: columns.to_vec(), rows: Vec::new(), widths }
    }

    /// Adds a row. Unprintable characters become spaces, and an empty cell becomes a dash.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.styled_row(Style::new(), cells);
    }

    /// Adds a row with a colour.
    pub(crate) fn styled_row(&mut self, style: Style, cells: impl IntoIterator<Item = String>) {
        let cell = |text: String| if text.is_empty() { "-".to_owned() } else { one_line(&text) };
        let cells: Vec<String> = cells.into_iter().map(cell).collect();
        assert_eq!(cells.len(), self.columns.len(), "a row has a cell for each column");
        for (widest, cell) in self.widths.iter_mut().zip(&cells) {
            *widest = width(cell).max(*widest);
        }
        self.rows.push((style, cells));
    }

    /// The header and all rows. Each line ends with a line break.
    pub(crate) fn render(&self, layout: Layout) -> String {
        self.header(layout) + &self.lines(layout, &self.rows)
    }

    /// The header line with its line break.
    pub(crate) fn header(&self, layout: Layout) -> String {
        let titles = self.columns.iter().map(|(title, _)| (*title).to_owned()).collect();
        self.lines(layout, &[(TITLE, titles)])
    }

    /// Renders the rows without the header, and removes them. The widths are kept, so later rows line up with these.
    pub(crate) fn take_rows(&mut self, layout: Layout) -> String {
        let text = self.lines(layout, &self.rows);
        self.rows.clear();
        text
    }

    fn lines(&self, layout: Layout, rows: &[(Style, Vec<String>)]) -> String {
        let widths = self.widths_within(layout.columns);
        let mut text = String::new();
        for (style, row) in rows {
            let mut line = String::new();
            for ((cell, columns), (_, align)) in row.iter().zip(&widths).zip(&self.columns) {
                let cell = truncate(cell, *columns);
                let padding = " ".repeat(columns - width(&cell));
                match align {
                    Align::Left => line += &format!("{cell}{padding}"),
                    Align::Right => line += &format!("{padding}{cell}"),
                }
                line += &" ".repeat(GAP);
            }
            text += &layout.paint(*style, line.trim_end());
            text.push('\n');
        }
        text
    }

    /// Returns the column widths, truncating text columns until a line fits in `limit` or none can be truncated
    /// further.
    fn widths_within(&self, limit: Option<usize>) -> Vec<usize> {
        let mut widths = self.widths.clone();
        let Some(limit) = limit else { return widths };
        while widths.iter().sum::<usize>() + GAP * (widths.len() - 1) > limit {
            let Some(column) = self.column_to_truncate(&widths, limit) else { break };
            widths[column] -= 1;
        }
        widths
    }

    /// Returns the widest text column that can be truncated further. The first text column, which identifies the row,
    /// keeps a third of the line for as long as others can be truncated.
    fn column_to_truncate(&self, widths: &[usize], limit: usize) -> Option<usize> {
        let name_column = self.columns.iter().position(|(_, align)| *align == Align::Left);
        let mut widest: Option<usize> = None;
        let mut last_resort = None;
        for (column, (_, align)) in self.columns.iter().enumerate() {
            let uncut_width = self.widths[column];
            let can_be_cut =
                *align == Align::Left && uncut_width > UNTRUNCATED_WIDTH_MAX && widths[column] > TRUNCATED_WIDTH_MIN;
            if !can_be_cut {
                continue;
            }
            if Some(column) == name_column && widths[column] <= limit / 3 {
                last_resort = Some(column);
            } else if widest.is_none_or(|widest| widths[column] >= widths[widest]) {
                widest = Some(column);
            }
        }
        widest.or(last_resort)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Layout = Layout { columns: None, has_colour: false };

    #[test]
    fn columns_are_aligned_by_display_width_without_trailing_spaces() {
        let mut table = Table::new(&[("NAME", Align::Left), ("TOKEN", Align::Right), ("BY", Align::Left)]);
        table.row(["orders/42".into(), "7".into(), "x".into()]);
        table.row(["倉庫".into(), "123456".into(), String::new()]);
        table.row(["o\u{308}".into(), "1".into(), "y".into()]);
        let expected =
            "NAME        TOKEN  BY\norders/42       7  x\n倉庫       123456  -\no\u{308}               1  y\n";
        assert_eq!(table.render(PLAIN), expected);
    }

    #[test]
    fn a_cell_with_control_characters_stays_on_its_line() {
        let mut table = Table::new(&[("NAME", Align::Left)]);
        table.row(["a\n\u{1b}[31mb".into()]);
        assert_eq!(table.render(PLAIN), "NAME\na  [31mb\n");
    }

    #[test]
    fn a_table_fits_the_terminal_and_truncates_the_name_column_last() {
        let mut table = Table::new(&[("NAME", Align::Left), ("HOLDER", Align::Left), ("FOR", Align::Right)]);
        table.row(["orders/42".into(), "h".repeat(100), "1m 1s".into()]);
        let text = table.render(Layout { columns: Some(40), has_colour: false });
        assert!(text.lines().all(|line| width(line) <= 40), "{text}");
        assert!(text.contains("orders/42  hhh") && text.contains("h…  1m 1s"), "{text}");
        table.row(["n".repeat(300), String::new(), String::new()]);
        let text = table.render(Layout { columns: Some(40), has_colour: false });
        assert!(text.lines().all(|line| width(line) <= 40), "{text}");
    }

    #[test]
    fn a_long_name_does_not_truncate_the_lock_mode() {
        let mut table = Table::new(&[("NAME", Align::Left), ("MODE", Align::Left)]);
        table.row(["n".repeat(100), "exclusive".into()]);
        let text = table.render(Layout { columns: Some(80), has_colour: false });
        assert!(text.ends_with("n…  exclusive\n"), "{text}");
    }

    #[test]
    fn one_long_name_does_not_truncate_the_holders() {
        let columns = [("NAME", Align::Left), ("MODE", Align::Left), ("HOLDER", Align::Left)];
        let mut table = Table::new(&[&columns[..], &[("HELD-FOR", Align::Right), ("WAITING", Align::Right)]].concat());
        table.row(["n".repeat(200), "exclusive".into(), "deploy@web-17/lockctl".into(), "1 s".into(), "0".into()]);
        let text = table.render(Layout { columns: Some(80), has_colour: false });
        assert!(text.contains("n…  exclusive  deploy@web-17/lockctl "), "{text}");
    }

    #[test]
    fn later_rows_keep_the_widths_of_earlier_ones() {
        let mut table = Table::new(&[("NAME", Align::Left), ("FOR", Align::Right)]);
        table.row(["orders/42".into(), "1".into()]);
        assert_eq!(table.take_rows(PLAIN), "orders/42    1\n");
        table.row(["a".into(), "2".into()]);
        assert_eq!(table.take_rows(PLAIN), "a            2\n");
    }

    #[test]
    fn a_line_is_coloured_only_when_requested() {
        let mut table = Table::new(&[("A", Align::Left)]);
        table.styled_row(BAD, ["x".into()]);
        assert_eq!(
            table.render(Layout { columns: None, has_colour: true }),
            "\u{1b}[1mA\u{1b}[0m\n\u{1b}[31mx\u{1b}[0m\n"
        );
    }
}
