//! Reads CSV files as people and spreadsheets write them.
//!
//! Cells may be separated by commas, semicolons or tabs. The header line is optional and may have a title above it.
//! Spaces around a value are ignored, except inside double quotes.
//!
//! The `csv` crate would silently change passwords: it trims either all cells or none, quoted or not, and lets an unmatched quote
//! swallow the following lines.

pub mod credentials;

use rollcall_util::text::escape_controls;

/// The supported separators, in the order in which they are tried.
const CANDIDATE_SEPARATORS: [char; 3] = [',', ';', '\t'];
/// The header must be within this many non-empty lines from the start.
const MAX_HEADER_SEARCH_LINES: usize = 5;

/// A parsed CSV file.
#[derive(Debug, PartialEq, Eq)]
pub struct CsvTable {
    /// The column names as [`normalize_column_name`] returns them. Empty if there is no header.
    pub columns: Vec<String>,
    /// The line number of the header.
    pub header_line: Option<usize>,
    /// The rows above the header.
    pub title_rows: Vec<CsvRow>,
    pub separator: char,
    pub rows: Vec<CsvRow>,
}

/// One non-empty line of a CSV file.
#[derive(Debug, PartialEq, Eq)]
pub struct CsvRow {
    /// The line number in the file, starting at 1.
    pub line: usize,
    pub cells: Vec<String>,
}

impl CsvTable {
    /// Parses a CSV file, and detects its separator and header. `is_header` decides whether a line's normalized cells
    /// are column names.
    pub fn parse(text: &str, is_header: impl Fn(&[String]) -> bool) -> Self {
        let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        let lines: Vec<(usize, &str)> = lines.filter(|(_, line)| !is_separator_hint(line)).collect();
        let named = lines.iter().take(MAX_HEADER_SEARCH_LINES).enumerate().find_map(|(index, (_, line))| {
            let read = CANDIDATE_SEPARATORS.map(|separator| {
                (
                    separator,
                    split_cells(line, separator).iter().map(|cell| normalize_column_name(cell)).collect::<Vec<_>>(),
                )
            });
            let (separator, columns) = read.into_iter().find(|(_, columns)| is_header(columns))?;
            Some((index + 1, columns, separator))
        });
        let (first, columns, separator) = named.unwrap_or_else(|| (0, Vec::new(), guess_separator(&lines)));
        let rows_of = |lines: &[(usize, &str)]| {
            let rows = lines.iter().map(|(line, text)| CsvRow { line: *line, cells: split_cells(text, separator) });
            rows.filter(|row| row.cells.iter().any(|cell| !cell.is_empty())).collect()
        };
        let header_line = lines[..first].last().map(|(line, _)| *line);
        let title_rows = rows_of(&lines[..first.saturating_sub(1)]);
        CsvTable { columns, header_line, title_rows, separator, rows: rows_of(&lines[first..]) }
    }
}

/// Quotes `text` as a CSV cell that a spreadsheet shows as text, even if it starts like a formula. Control
/// characters are escaped, because the file may be printed on a terminal.
pub fn escape_cell(text: &str) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\t', '\r']);
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, escape_controls(text).replace('"', "\"\""))
}

/// Returns whether this is a line such as `sep=;`, which Excel writes first.
fn is_separator_hint(line: &str) -> bool {
    line.strip_prefix("sep=").is_some_and(|separator| separator.trim_end().chars().count() <= 1)
}

/// Lowercases a column name and keeps only its letters and digits, so that names can be compared.
pub fn normalize_column_name(name: &str) -> String {
    name.to_lowercase().replace(|character: char| !character.is_alphanumeric(), "")
}

/// Returns the separator that occurs in the most lines, preferring the comma.
fn guess_separator(lines: &[(usize, &str)]) -> char {
    let uses = |separator: char| lines.iter().filter(|(_, line)| line.contains(separator)).count();
    let [comma, others @ ..] = CANDIDATE_SEPARATORS;
    others.into_iter().fold(comma, |best, other| if uses(other) > uses(best) { other } else { best })
}

fn split_cells(line: &str, separator: char) -> Vec<String> {
    let mut cells = Vec::new();
    let mut rest = line;
    loop {
        let quoted =
            parse_quoted(rest.trim_start_matches(' ')).map(|(cell, after)| (cell, after.trim_start_matches(' ')));
        let quoted = quoted.filter(|(_, after)| after.is_empty() || after.starts_with(separator));
        let (cell, after) = quoted.unwrap_or_else(|| {
            let end = rest.find(separator).unwrap_or(rest.len());
            (rest[..end].trim_matches([' ', '\u{a0}']).to_owned(), &rest[end..])
        });
        cells.push(cell);
        let Some(next) = after.strip_prefix(separator) else { return cells };
        rest = next;
    }
}

/// Parses a cell in double quotes, and returns it with the rest of the line. A double quote inside it is written twice.
fn parse_quoted(text: &str) -> Option<(String, &str)> {
    let mut rest = text.strip_prefix('"')?;
    let mut inside = String::new();
    loop {
        let (part, after) = rest.split_once('"')?;
        inside.push_str(part);
        let Some(more) = after.strip_prefix('"') else { return Some((inside, after)) };
        inside.push('"');
        rest = more;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_columns_and_rows(text: &str) -> (Vec<String>, Vec<(usize, Vec<String>)>) {
        let table = CsvTable::parse(text, |columns| columns.iter().any(|name| name == "username"));
        (table.columns, table.rows.into_iter().map(|row| (row.line, row.cells)).collect())
    }

    #[test]
    fn spreadsheet_dialects_parse_to_same_table() {
        let named = |line: usize| {
            let cells = |name: &str, age: &str| vec![name.to_owned(), age.to_owned()];
            (cells("username", "age"), vec![(line, cells("eve", "7")), (line + 1, cells("a;b", "8"))])
        };
        assert_eq!(parse_columns_and_rows("User name,Age\r\neve,7\r\na;b,8\r\n"), named(2));
        assert_eq!(parse_columns_and_rows("\"USER_NAME\";\"age\"\neve;7\n\"a;b\";8"), named(2));
        assert_eq!(parse_columns_and_rows("user-name\tage\neve\t7\na;b\t8"), named(2));
        assert_eq!(parse_columns_and_rows("sep=;\nOur users;\n\nusername;age\neve;7\n\"a;b\";8"), named(5));
        assert_eq!(parse_columns_and_rows("username, age\n eve , 7\n \"a;b\" ,8\n,\n"), named(2));
    }

    #[test]
    fn escaped_cell_is_never_a_formula() {
        assert_eq!(escape_cell("say \"hi\""), "\"say \"\"hi\"\"\"");
        for formula in ["=1+1", "+1", "-1", "@SUM(A1)", " =1"] {
            assert_eq!(escape_cell(formula), format!("\"'{formula}\""));
        }
    }

    #[test]
    fn escaped_cell_has_no_control_characters() {
        assert_eq!(escape_cell("a\u{1b}[2J\r\n\u{202e}"), r#""a\u{1b}[2J\r\n\u{202e}""#);
        assert_eq!(escape_cell("\t1"), r#""'\t1""#);
    }

    #[test]
    fn separator_is_guessed_from_frequency_without_header() {
        let rows =
            |text| parse_columns_and_rows(text).1.into_iter().map(|(_, cells)| cells.concat()).collect::<Vec<_>>();
        assert_eq!(rows("a;b\nc;d,e"), ["ab", "cd,e"]);
        assert_eq!(rows("a,b\nc,d;e"), ["ab", "cd;e"]);
        assert_eq!(rows("alone"), ["alone"]);
        assert_eq!(rows("\" a \",b"), [" a b"]);
        assert_eq!(parse_columns_and_rows("a,\"half"), (vec![], vec![(1, vec!["a".into(), "\"half".into()])]));
    }
}
