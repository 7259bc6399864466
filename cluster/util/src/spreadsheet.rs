//! Reads CSV files as people and spreadsheets write them: separated by commas, semicolons or tabs, with or without a line
//! that names the columns, and perhaps with a title above it. Spaces around a value are ignored, except in double quotes.

/// In the order in which they are tried.
const SEPARATORS: [char; 3] = [',', ';', '\t'];
/// The names of the columns must be in one of the first lines, this many at most.
pub const TITLE: usize = 5;

#[derive(Debug, PartialEq, Eq)]
pub struct Table {
    /// The names as [`plain`] returns them; empty if the columns are not named.
    pub columns: Vec<String>,
    pub separator: char,
    pub rows: Vec<Row>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Row {
    /// The number of the line in the file, from 1.
    pub line: usize,
    pub cells: Vec<String>,
}

impl Table {
    /// `is_header` tells whether these cells are the names of columns.
    pub fn read(text: &str, is_header: impl Fn(&[String]) -> bool) -> Self {
        let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        let lines: Vec<(usize, &str)> = lines.filter(|(_, line)| !is_hint(line)).collect();
        let named = lines.iter().take(TITLE).enumerate().find_map(|(place, (_, line))| {
            let read = SEPARATORS.map(|separator| {
                (separator, cells(line, separator).iter().map(|cell| plain(cell)).collect::<Vec<_>>())
            });
            let (separator, columns) = read.into_iter().find(|(_, columns)| is_header(columns))?;
            Some((place + 1, columns, separator))
        });
        let (first, columns, separator) = named.unwrap_or_else(|| (0, Vec::new(), most_used(&lines)));
        let rows = lines[first..].iter().map(|(line, text)| Row { line: *line, cells: cells(text, separator) });
        let rows = rows.filter(|row| row.cells.iter().any(|cell| !cell.is_empty())).collect();
        Table { columns, separator, rows }
    }
}

/// Excel writes a first line such as `sep=;`.
fn is_hint(line: &str) -> bool {
    line.strip_prefix("sep=").is_some_and(|separator| separator.trim_end().chars().count() <= 1)
}

/// The name of a column in lowercase, without spaces, `_` and `-`, so that names can be compared.
pub fn plain(name: &str) -> String {
    name.trim().to_lowercase().replace(['_', '-', ' '], "")
}

fn most_used(lines: &[(usize, &str)]) -> char {
    let uses = |separator: char| lines.iter().filter(|(_, line)| line.contains(separator)).count();
    let [comma, others @ ..] = SEPARATORS;
    others.into_iter().fold(comma, |best, other| if uses(other) > uses(best) { other } else { best })
}

fn cells(line: &str, separator: char) -> Vec<String> {
    let (mut cells, mut rest) = (Vec::new(), line);
    loop {
        let quoted = quoted(rest.trim_start_matches(' ')).map(|(cell, after)| (cell, after.trim_start_matches(' ')));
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

/// The text in double quotes, and what follows it. A double quote within the text is written twice.
fn quoted(text: &str) -> Option<(String, &str)> {
    let (mut rest, mut inside) = (text.strip_prefix('"')?, String::new());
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

    fn read(text: &str) -> (Vec<String>, Vec<(usize, Vec<String>)>) {
        let table = Table::read(text, |columns| columns.iter().any(|name| name == "username"));
        (table.columns, table.rows.into_iter().map(|row| (row.line, row.cells)).collect())
    }

    #[test]
    fn the_same_table_is_read_however_a_spreadsheet_writes_it() {
        let named = |line: usize| {
            let cells = |name: &str, age: &str| vec![name.to_owned(), age.to_owned()];
            (cells("username", "age"), vec![(line, cells("eve", "7")), (line + 1, cells("a;b", "8"))])
        };
        assert_eq!(read("User name,Age\r\neve,7\r\na;b,8\r\n"), named(2));
        assert_eq!(read("\"USER_NAME\";\"age\"\neve;7\n\"a;b\";8"), named(2));
        assert_eq!(read("user-name\tage\neve\t7\na;b\t8"), named(2));
        assert_eq!(read("sep=;\nOur users;\n\nusername;age\neve;7\n\"a;b\";8"), named(5));
        assert_eq!(read("username, age\n eve , 7\n \"a;b\" ,8\n,\n"), named(2));
    }

    #[test]
    fn without_names_the_separator_is_the_one_that_most_lines_have() {
        let rows = |text| read(text).1.into_iter().map(|(_, cells)| cells.concat()).collect::<Vec<_>>();
        assert_eq!(rows("a;b\nc;d,e"), ["ab", "cd,e"]);
        assert_eq!(rows("a,b\nc,d;e"), ["ab", "cd;e"]);
        assert_eq!(rows("alone"), ["alone"]);
        assert_eq!(rows("\" a \",b"), [" a b"]);
        assert_eq!(read("a,\"half"), (vec![], vec![(1, vec!["a".into(), "\"half".into()])]));
    }
}
