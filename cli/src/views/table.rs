//! Aligned columns without borders, which `awk` can read too.

use cairn_client::words::printable;
use comfy_table::{CellAlignment, presets};

use super::or_nothing;

/// A column's title and alignment.
pub(super) enum Column {
    /// Left-aligned text.
    Words(&'static str),
    /// Right-aligned numbers and sizes.
    Number(&'static str),
}

/// A table with one row for each item. It is built column by column, so each title stands beside its cell's value.
pub(super) struct Table<'a, T> {
    columns: Vec<Column>,
    rows: Vec<(&'a T, Vec<String>)>,
}

impl<'a, T> Table<'a, T> {
    pub(super) fn of(items: impl IntoIterator<Item = &'a T>) -> Self {
        Self {
            columns: Vec::new(),
            rows: items.into_iter().map(|item| (item, Vec::new())).collect(),
        }
    }

    /// Adds a left-aligned column.
    pub(super) fn words<C: ToString>(self, title: &'static str, cell: impl Fn(&'a T) -> C) -> Self {
        self.column(Column::Words(title), cell)
    }

    /// Adds a right-aligned column.
    pub(super) fn number<C: ToString>(self, title: &'static str, cell: impl Fn(&'a T) -> C) -> Self {
        self.column(Column::Number(title), cell)
    }

    /// Adds a left-aligned column, unless no item has a value for it.
    pub(super) fn optional<C: ToString>(self, title: &'static str, cell: impl Fn(&'a T) -> Option<C>) -> Self {
        if self.rows.iter().all(|row| cell(row.0).is_none()) {
            return self;
        }
        self.words(title, |item| or_nothing(cell(item)))
    }

    fn column<C: ToString>(mut self, column: Column, cell: impl Fn(&'a T) -> C) -> Self {
        self.columns.push(column);
        for row in &mut self.rows {
            row.1.push(cell(row.0).to_string());
        }
        self
    }

    pub(super) fn render(self) -> String {
        layout(&self.columns, self.rows.into_iter().map(|(_, cells)| cells).collect())
    }
}

/// Lays `rows` out under `columns`. Ends without a newline.
pub(super) fn layout(columns: &[Column], rows: Vec<Vec<String>>) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(presets::NOTHING).force_no_tty();
    table.set_header(columns.iter().map(|column| match column {
        Column::Words(name) | Column::Number(name) => *name,
    }));
    table.add_rows(rows.into_iter().map(|row| row.into_iter().map(|cell| printable(&cell))));
    for (index, column) in columns.iter().enumerate() {
        if let Some(made) = table.column_mut(index) {
            made.set_padding((0, 2));
            if matches!(column, Column::Number(_)) {
                made.set_cell_alignment(CellAlignment::Right);
            }
        }
    }
    trim_lines(&table.to_string())
}

/// Lays out `key: value` pairs, one on each line. Ends without a newline.
pub(super) fn properties(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(key, _)| key.len()).max().unwrap_or(0);
    let lines: Vec<String> = pairs
        .iter()
        .map(|(key, value)| format!("{:<width$}  {}", format!("{key}:"), printable(value), width = width + 1))
        .collect();
    trim_lines(&lines.join("\n"))
}

fn trim_lines(text: &str) -> String {
    text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stand_left_and_numbers_right_without_trailing_blanks() {
        let columns = [Column::Words("NAME"), Column::Number("SIZE"), Column::Words("STATE")];
        let rows = vec![
            vec!["a".to_owned(), "10 GiB".to_owned(), "ready".to_owned()],
            vec!["longer-name".to_owned(), "4 KiB".to_owned(), "-".to_owned()],
        ];
        assert_eq!(
            layout(&columns, rows),
            "NAME           SIZE  STATE\na            10 GiB  ready\nlonger-name   4 KiB  -"
        );
    }

    #[test]
    fn a_cell_has_no_control_characters() {
        let (text, shown) = ("a\u{1b}[2J\nb".to_owned(), "a\u{fffd}[2J\u{fffd}b");
        assert_eq!(
            layout(&[Column::Words("PATH")], vec![vec![text.clone()]]),
            format!("PATH\n{shown}")
        );
        assert_eq!(properties(&[("Path", text)]), format!("Path:  {shown}"));
    }

    #[test]
    fn properties_line_up() {
        let pairs = [
            ("Volume", "data".to_owned()),
            ("Attached to", "a".to_owned()),
            ("Leader", String::new()),
        ];
        assert_eq!(properties(&pairs), "Volume:       data\nAttached to:  a\nLeader:");
    }
}
