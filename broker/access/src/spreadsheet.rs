//! Reads CSV files as people, spreadsheets and databases write them, and writes reports for spreadsheets.
//!
//! Cells may be separated by commas, semicolons or tabs. The header is optional and may have a title above it.
//! Spaces around a value are ignored, except inside double quotes.

pub mod credentials;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::iter;

use csv::{QuoteStyle, ReaderBuilder, StringRecord, Terminator, WriterBuilder};
use rollcall_util::text::escape_controls;

/// The supported separators. The first that fits is used.
const CELL_SEPARATORS: [char; 3] = [',', ';', '\t'];

/// A parsed CSV file.
#[derive(Debug)]
pub struct CsvTable<'a> {
    /// The column names as [`normalize_column_name`] returns them. Empty if there is no header.
    pub columns: Vec<String>,
    pub header: Option<CsvRow<'a>>,
    /// The rows above the header.
    pub title_rows: Vec<CsvRow<'a>>,
    pub separator: char,
    pub rows: Vec<CsvRow<'a>>,
}

/// One non-empty row of a CSV file.
#[derive(Debug)]
pub struct CsvRow<'a> {
    /// The line on which the row begins, starting at 1.
    pub line: usize,
    /// The row as it stands in the file.
    pub source: &'a str,
    pub cells: Vec<String>,
    has_stray_quote: bool,
}

/// A file cannot be read as a table without guessing. No variant quotes a value, which may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct CsvError {
    pub line: usize,
    pub kind: CsvErrorKind,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsvErrorKind {
    #[error("this is JSON, not CSV")]
    Json,
    #[error("commas, semicolons or tabs could separate the values: name the columns in the first line")]
    AmbiguousSeparator,
    #[error(
        "a double quote is not closed, or has spaces or text outside it: put the whole value in double quotes, and \
         write those inside it twice"
    )]
    StrayQuote,
    #[error("the names of the columns are repeated here: remove this line")]
    RepeatedHeader,
    #[error(
        "this line could be a device, or not: remove it if it is none, and begin the file with the line \
         DeviceName,DeviceSecret"
    )]
    AmbiguousDevice,
}

impl<'a> CsvTable<'a> {
    /// Parses a CSV file. Its header is the first row whose normalized cells `is_header` accepts, with any separator.
    ///
    /// # Errors
    /// Returns the first line that could be read in several ways.
    pub fn parse(text: &'a str, is_header: impl Fn(&[String]) -> bool) -> Result<Self, CsvError> {
        if is_json(text) {
            return Err(CsvError { line: 1, kind: CsvErrorKind::Json });
        }
        let find_header = |separator| {
            let header = read_rows(text, separator).find(|row| is_header(&row.column_names()))?;
            Some((header, separator))
        };
        let (header, separator) =
            match CELL_SEPARATORS.into_iter().filter_map(find_header).min_by_key(|(row, _)| row.line) {
                Some((header, separator)) => (Some(header), separator),
                None => (None, separator_without_header(text)?),
            };
        let header_line = header.as_ref().map_or(0, |header| header.line);
        let (title_rows, rows): (Vec<_>, Vec<_>) =
            read_rows(text, separator).filter(|row| row.line != header_line).partition(|row| row.line < header_line);
        if let Some(row) = header.iter().chain(&rows).find(|row| row.has_stray_quote) {
            return Err(CsvError { line: row.line, kind: CsvErrorKind::StrayQuote });
        }
        // Files that were joined have several headers. One that became an entry would be a login that anybody can guess.
        let columns = header.as_ref().map(CsvRow::column_names).unwrap_or_default();
        if let Some(row) = rows.iter().find(|row| row.column_names() == columns) {
            return Err(CsvError { line: row.line, kind: CsvErrorKind::RepeatedHeader });
        }
        Ok(CsvTable { columns, header, title_rows, separator, rows })
    }

    /// Returns the numbers of the lines above the header. Report them: no rule can tell every entry from a title.
    pub fn skipped_lines(&self) -> Vec<usize> {
        self.title_rows.iter().map(|row| row.line).collect()
    }
}

impl<'a> CsvRow<'a> {
    /// Compares a record with its source, because `csv` does not say which cells were quoted, and accepts any quotes.
    /// Either would silently change a password.
    fn new(line: usize, source: &'a str, record: &StringRecord, separator: char) -> Self {
        let mut row = CsvRow { line, source, cells: Vec::new(), has_stray_quote: false };
        let mut rest = source;
        for field in record {
            let after = if rest.starts_with('"') {
                row.cells.push(field.to_owned());
                rest.strip_prefix(&format!("\"{}\"", field.replace('"', "\"\"")))
            } else {
                let value = field.trim_matches([' ', '\u{a0}']);
                row.cells.push(value.to_owned());
                rest.strip_prefix(field).filter(|_| !value.starts_with('"'))
            };
            row.has_stray_quote |= after.is_none();
            rest = after.and_then(|after| after.strip_prefix(separator)).unwrap_or_default();
        }
        row
    }

    fn column_names(&self) -> Vec<String> {
        self.cells.iter().map(|cell| normalize_column_name(cell)).collect()
    }
}

/// Returns the rows that have any value.
fn read_rows(text: &str, separator: char) -> impl Iterator<Item = CsvRow<'_>> {
    const LINE_ENDS: [char; 2] = ['\r', '\n'];
    let mut reader =
        ReaderBuilder::new().delimiter(separator as u8).has_headers(false).flexible(true).from_reader(text.as_bytes());
    let mut record = StringRecord::new();
    let rows = iter::from_fn(move || {
        let start = reader.position().clone();
        // Reading cannot fail: the input is UTF-8 in memory, and rows may have any length.
        reader.read_record(&mut record).ok().filter(|has_record| *has_record)?;
        // What the reader has consumed begins with the empty lines above the record.
        let consumed = &text[start.byte() as usize..reader.position().byte() as usize];
        let source = consumed.trim_start_matches(LINE_ENDS);
        let line = start.line() as usize + consumed[..consumed.len() - source.len()].matches('\n').count();
        Some(CsvRow::new(line, source.trim_end_matches(LINE_ENDS), &record, separator))
    });
    rows.filter(|row| row.cells.iter().any(|cell| !cell.trim().is_empty()) && !is_separator_hint(row.source))
}

/// Returns whether this is a line such as `sep=;`, which Excel writes first.
fn is_separator_hint(line: &str) -> bool {
    line.strip_prefix("sep=").is_some_and(|separator| separator.trim_end().chars().count() <= 1)
}

/// Returns whether the text begins like a JSON array or object, or like JSON Lines.
fn is_json(text: &str) -> bool {
    let inside = text.trim_start().strip_prefix(['[', '{']);
    inside.is_some_and(|inside| inside.trim_start().starts_with(['"', '[', '{', ']', '}']))
}

/// Returns the separator that divides the most rows. Among equals, it is the one that leaves the fewest quotes in the cells.
fn separator_without_header(text: &str) -> Result<char, CsvError> {
    let score = |separator| {
        let mut divided_rows = 0_usize;
        let mut quotes = 0_usize;
        for row in read_rows(text, separator).filter(|row| row.cells.len() > 1 && !row.has_stray_quote) {
            divided_rows += 1;
            quotes += row.cells.concat().matches('"').count();
        }
        (divided_rows, Reverse(quotes))
    };
    let mut scores = CELL_SEPARATORS.map(|separator| (score(separator), separator));
    scores.sort_unstable();
    match scores {
        [.., ((0, _), _)] => Ok(','),
        [_, (second, _), (best, separator)] if best > second => Ok(separator),
        _ => Err(CsvError { line: 1, kind: CsvErrorKind::AmbiguousSeparator }),
    }
}

/// Lowercases a column name and keeps only its letters and digits, so that names can be compared.
fn normalize_column_name(name: &str) -> String {
    name.to_lowercase().replace(|character: char| !character.is_alphanumeric(), "")
}

/// Writes a CSV file in which a spreadsheet finds no formula. Control characters are escaped, because the file may be
/// printed on a terminal.
pub fn write_report<const N: usize>(columns: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut file = format!("{}\r\n", columns.join(",")).into_bytes();
    // Without quotes, a spreadsheet that splits at semicolons would find a formula in `a;=1+1`.
    let mut writer =
        WriterBuilder::new().quote_style(QuoteStyle::Always).terminator(Terminator::CRLF).from_writer(&mut file);
    for row in rows {
        // Writing cannot fail: the output is in memory, and all rows have the same length.
        let _ = writer.write_record(row.iter().map(|cell| escape_cell(cell)));
    }
    drop(writer);
    String::from_utf8_lossy(&file).into_owned()
}

fn escape_cell(text: &str) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) || text.starts_with(['\t', '\r']);
    format!("{}{}", if is_formula { "'" } else { "" }, escape_controls(text))
}
