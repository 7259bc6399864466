//! CSV files as people save them.

use super::*;

fn parse(text: &str) -> Result<CsvTable<'_>, CsvError> {
    CsvTable::parse(text, |columns| columns.iter().any(|name| name == "username"))
}

/// Returns each row as `LINE:CELL|CELL`.
fn rows(text: &str) -> Vec<String> {
    parse(text).expect(text).rows.iter().map(|row| format!("{}:{}", row.line, row.cells.join("|"))).collect()
}

#[test]
fn spreadsheet_dialects_parse_to_same_table() {
    for (text, line) in [
        ("User name,Age\r\neve,7\r\na;b,8\r\n", 2),
        ("\"USER_NAME\";\"age\"\neve;7\n\"a;b\";8", 2),
        ("user-name\tage\neve\t7\na;b\t8", 2),
        ("sep=;\nOur users;\n\nusername;age\neve;7\n\"a;b\";8", 5),
        ("username, age\n eve , 7\n a;b ,8\n,\n \t\n", 2),
        ("\"Plant A\" users\r\nb\r\nc\r\nd\r\ne\r\nf\r\nusername,age\r\n\r\n\r\neve,7\r\na;b,8", 10),
    ] {
        assert_eq!(parse(text).unwrap().columns, ["username", "age"], "{text}");
        assert_eq!(rows(text), [format!("{line}:eve|7"), format!("{}:a;b|8", line + 1)], "{text}");
    }
}

#[test]
fn quotes_keep_spaces_quotes_and_line_breaks() {
    assert_eq!(rows("\" a \",\"b\"\"\"\nc,\"d\ne\"\nf,5\" disk"), ["1: a |b\"", "2:c|d\ne", "4:f|5\" disk"]);
}

#[test]
fn separator_without_header_is_the_one_that_divides_most_rows() {
    assert_eq!(rows("a;b\nc;d,e"), ["1:a|b", "2:c|d,e"]);
    assert_eq!(rows("a,b\nc,d;e"), ["1:a|b", "2:c|d;e"]);
    assert_eq!(rows("a,\"b;c\""), ["1:a|b;c"]);
    assert_eq!(rows("sep=;\na;b"), ["2:a|b"]);
    assert_eq!(rows("alone"), ["1:alone"]);
    assert_eq!(rows("{4711},b"), ["1:{4711}|b"]);
}

#[test]
fn file_with_several_readings_is_refused() {
    for (text, line, kind) in [
        (r#"[{"user_id":"eve","password":"a"}]"#, 1, CsvErrorKind::Json),
        ("{\"username\":\"eve\",\"password\":\"a\"}\n{}", 1, CsvErrorKind::Json),
        ("[\n  {\n    \"username\": \"eve\",\n", 1, CsvErrorKind::Json),
        ("a;b,c", 1, CsvErrorKind::AmbiguousSeparator),
        ("a,b\nc,\"half\nd,e", 2, CsvErrorKind::StrayQuote),
        ("a,b\nc,\"d\"e", 2, CsvErrorKind::StrayQuote),
        ("a,b\nc, \"d\"", 2, CsvErrorKind::StrayQuote),
        ("username,age\neve,7\n\u{feff}Username,Age\nann,8", 3, CsvErrorKind::RepeatedHeader),
    ] {
        assert_eq!(parse(text).expect_err(text), CsvError { line, kind }, "{text}");
    }
}

#[test]
fn report_has_no_formula_or_control_character() {
    let written = |cell: &str| write_report(["name", "count"], [[cell.to_owned(), "1".to_owned()]]);
    let expected = |cell: &str| format!("name,count\r\n\"{cell}\",\"1\"\r\n");
    assert_eq!(written("say \"hi\""), expected("say \"\"hi\"\""));
    for formula in ["=1+1", "+1", "-1", "@SUM(A1)", " =1"] {
        assert_eq!(written(formula), expected(&format!("'{formula}")));
    }
    assert_eq!(written("a\u{1b}[2J\r\n\u{202e}"), expected(r"a\u{1b}[2J\r\n\u{202e}"));
    assert_eq!(written("\t1"), expected(r"'\t1"));
}
