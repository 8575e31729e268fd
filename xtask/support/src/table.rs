//! Tables for people. The first column is set to the left, the others to the right.

use std::io::{self, Write};

use comfy_table::{CellAlignment, Table, presets};

/// Prints `rows` under `head`.
pub fn print(head: &[&str], rows: &[Vec<String>]) {
    // The reader may be `head`, which closes the pipe early.
    let _ = writeln!(io::stdout(), "{}", layout(head, rows));
}

fn layout(head: &[&str], rows: &[Vec<String>]) -> String {
    let mut table: Table = Table::new();
    table.load_style(presets::NOTHING).force_no_tty();
    table.set_header(head).add_rows(rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index > 0 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let rule: Vec<String> = table
        .column_max_content_widths()
        .iter()
        .map(|width| "-".repeat((*width).into()))
        .collect();
    let mut lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.insert(1, rule.join("  "));
    lines.join("\n")
}

/// The same for a page of the manual.
pub fn markdown(head: &[&str], rows: &[Vec<String>]) -> String {
    let rule: Vec<&str> = (0..head.len())
        .map(|column| if column == 0 { "---" } else { "---:" })
        .collect();
    let rows = rows.iter().map(|row| format!("| {} |\n", row.join(" | ")));
    let table = format!("| {} |\n| {} |\n", head.join(" | "), rule.join(" | "));
    table + &rows.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_numbers_to_the_right() {
        let rows: [Vec<String>; 1] = [vec!["a".to_owned(), "7".to_owned()]];
        assert_eq!(layout(&["key", "size"], &rows), "key  size\n---  ----\na       7");
    }
}
