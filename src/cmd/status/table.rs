//! Aligned text tables, with cells that are safe to print to a terminal.

use std::fmt;

use crate::base::words::printable;

pub(super) fn cell(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| printable(&value.to_string()))
}

/// Writes the rows, and an empty line after them.
pub(in crate::cmd) fn write_table<const N: usize>(
    out: &mut fmt::Formatter<'_>,
    columns: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> fmt::Result {
    let rows: Vec<_> = std::iter::once(columns.map(String::from)).chain(rows).collect();
    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    for row in &rows {
        let cells: Vec<_> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    writeln!(out)
}
