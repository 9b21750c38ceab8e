//! Formats tables that fit [`WIDTH`] columns. A cell that is too long continues on the next line, so no name is cut off.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::doctor::formatting::one_line;

const WIDTH: usize = 100;
const GAP: &str = "  ";

pub(super) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    format_rows([headings.map(str::to_owned)].into_iter().chain(rows))
}

/// A table after a blank line; empty if it has no rows.
pub(super) fn section<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut rows = rows.into_iter().peekable();
    if rows.peek().is_some() { format!("\n{}", table(headings, rows)) } else { String::new() }
}

pub(super) fn fields(fields: impl IntoIterator<Item = (&'static str, String)>) -> String {
    format_rows(fields.into_iter().map(|(label, value)| [label.to_owned(), value]))
}

fn format_rows<const N: usize>(rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = Vec::from_iter(rows.map(|row| row.map(|cell| one_line(&cell))));
    let widths = column_widths(&rows);
    let mut text = String::new();
    for row in &rows {
        let mut rest = row.each_ref().map(String::as_str);
        while rest.iter().any(|cell| !cell.is_empty()) {
            let cells = rest.iter_mut().zip(widths);
            let line = Vec::from_iter(cells.map(|(cell, width)| pad(take_line(cell, width), width)));
            text += line.join(GAP).trim_end();
            text.push('\n');
        }
    }
    text
}

/// Narrows the widest columns until all fit. The first column has the names that people copy, so it may stay twice as wide
/// as the others.
fn column_widths<const N: usize>(rows: &[[String; N]]) -> [usize; N] {
    let longest = |column: usize| rows.iter().map(|row| row[column].width()).max().unwrap_or(0);
    let mut widths: [usize; N] = std::array::from_fn(|column| longest(column).min(WIDTH));
    while widths.iter().sum::<usize>() + GAP.len() * (N - 1) > WIDTH {
        let weight = |column: &usize| if *column == 0 { widths[0] / 2 } else { widths[*column] };
        let widest = (0..N).max_by_key(weight).unwrap_or(0);
        widths[widest] -= 1;
    }
    widths
}

/// Removes the first line from `text`: at most `width` columns, up to a space if there is one.
fn take_line<'a>(text: &mut &'a str, width: usize) -> &'a str {
    let fitting = truncate_to_width(text, width);
    let last_space = truncate_to_width(text, width + 1).rfind(' ').filter(|_| fitting.len() < text.len());
    let (line, rest) = text.split_at(last_space.unwrap_or(fitting.len()));
    *text = rest.trim_start();
    line
}

/// The start of `text` that fits `width` terminal columns, of which a Chinese character takes two. It has at least one
/// character, so that wrapping always makes progress.
fn truncate_to_width(text: &str, width: usize) -> &str {
    let mut used = 0;
    for (at, character) in text.char_indices() {
        used += character.width().unwrap_or(0);
        if used > width && at > 0 {
            return &text[..at];
        }
    }
    text
}

fn pad(line: &str, width: usize) -> String {
    format!("{line}{}", " ".repeat(width.saturating_sub(line.width())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_longest_cell() {
        let rows = [["orders", "8"], ["ä", "a\nb"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(["TOPIC", "QUEUES"], rows), "TOPIC   QUEUES\norders  8\nä       a\\u{a}b\n");
    }

    #[test]
    fn a_wide_character_takes_two_columns() {
        let rows = [["订单", "8"], ["a", "9"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(["TAG", "LAG"], rows), "TAG   LAG\n订单  8\na     9\n");
        let text = table(["GROUP", "TAGS"], [["g".into(), "订单".repeat(60)]]);
        assert!(text.lines().all(|line| line.width() <= WIDTH), "{text}");
        assert_eq!(text.matches('订').count(), 60);
    }

    #[test]
    fn long_cells_wrap_without_losing_a_character() {
        let text = table(["GROUP", "LAG", "TOPICS"], [["g".repeat(255), "12".into(), "orders, ".repeat(30)]]);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        assert_eq!((text.matches('g').count(), text.matches("orders,").count()), (255, 30), "{text}");
    }
}
