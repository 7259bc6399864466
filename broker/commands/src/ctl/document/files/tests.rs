//! Documents as people save them.

use serde_json::json;

use super::*;

const CLEAN: &str = "users:\n  no:\n    password: 007\n  007:\n    password: no\n  1.10: {}\n";

fn read(bytes: impl AsRef<[u8]>) -> Result<Value, DocumentError> {
    let mut document = Document::default();
    document.add_file(Path::new("a.yaml"), decode(bytes.as_ref()).unwrap())?;
    Ok(json!(document.entries))
}

#[test]
fn encodings_and_formats_give_the_clean_result() {
    let expected = json!({ "users": { "no": { "password": "007" }, "007": { "password": "no" }, "1.10": {} } });
    let windows = format!("\u{feff}{}", CLEAN.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read(utf16).unwrap(), expected);
    for text in
        [CLEAN.to_owned(), windows, format!("---\n# users\n\n{CLEAN}"), format!("{expected:#}").replace("  ", "\t")]
    {
        assert_eq!(read(&text).unwrap(), expected, "{text}");
    }
}

#[test]
fn mistakes_are_named_with_their_line_and_without_values() {
    let laughs: String =
        (1..12).map(|level| format!("x-{level}: &a{level} [{}]\n", format!("*a{}, ", level - 1).repeat(9))).collect();
    for (text, place, cause) in [
        ("users:\n\teve: {password: hush}", "a.yaml:2", "tab"),
        ("users:\n  eve: {password: hush}\n  eve: {}", "a.yaml:3", "duplicate"),
        ("users:\n  4711: {password: hush}\n  '4711': {}", "a.yaml:2", "duplicate key 4711"),
        ("users:\n  eve: {password: a,hush,hush}", "a.yaml:2", "duplicate"),
        (r#"{"users": {}, "users": {}}"#, "a.yaml:1", "duplicate"),
        ("users:\n  - password: hush", "a.yaml:1", "not as a list"),
        ("users:\n  eve: {password: !hush }", "a.yaml:2", "tag"),
        ("users:\n  eve:\n    password: *hush", "a.yaml:3", "quotes"),
        ("users:\n  eve:\n    password: {file: missing}", "a.yaml:3: users/eve", "No such file"),
        ("users:\n  eve:\n    password: ${hush}", "a.yaml:3", "{env: NAME}"),
        ("users: {}\n---\nsinks: {}", "a.yaml:", "document"),
        (&format!("x-0: &a0 hush\n{laughs}"), "a.yaml:", "limit"),
        (&format!("users: {}{}", "[".repeat(40), "]".repeat(40)), "a.yaml:1", "limit"),
    ] {
        let error = read(text).unwrap_err().to_string();
        assert!(error.starts_with(place) && error.contains(cause) && !error.contains("hush"), "{text}: {error}");
    }
}

#[test]
fn attribute_is_stored_as_written_or_refused() {
    let attribute = |text: &str| {
        let document = read(format!("# Größe\nclients:\n  1_0:\n    attributes:\n      site: {text} # a\n"))?;
        Ok::<_, DocumentError>(document["clients"]["1_0"]["attributes"]["site"].clone())
    };
    for text in ["12_34", "0x1F", "0o17", "0b11", "+49", "-0", "1e3", "1.10"] {
        let error = attribute(text).expect_err(text).to_string();
        assert!(error.starts_with("a.yaml:5") && error.contains("in quotes"), "{text}: {error}");
        assert_eq!(attribute(&format!("'{text}'")).unwrap(), text);
    }
    for (text, value) in [("1234", json!(1234)), ("-5", json!(-5)), ("007", json!("007")), ("12:30", json!("12:30"))] {
        assert_eq!(attribute(text).unwrap(), value);
    }
    for text in [
        "x-a: &a 7\nclients: {a: {attributes: {floor: *a}}}",
        "x-a: &a {attributes: {floor: 7}}\nclients: {a: {<<: *a}}",
        "x-a: &a {floor: 7}\nclients: {a: {attributes: *a}}",
        r#"{"clients":{"a":{"attributes":{"floor":7}}}}"#,
    ] {
        assert_eq!(read(text).expect(text)["clients"]["a"]["attributes"]["floor"], 7);
    }
}

#[test]
fn exported_text_reads_back_as_the_same_text() {
    let texts = [
        "no",
        "007",
        "1e3",
        "0x1f",
        "1_0",
        "~",
        "null",
        "<<",
        "#",
        "a: b",
        " a ",
        "a\r\nb\n\n",
        " a\nb",
        "\u{1b}[2J",
        "\u{feff}",
        "5.0",
        ".inf",
        "*",
    ];
    let entries: Map<_, _> =
        texts.iter().map(|text| (text.to_string(), json!({ "username": text, "resources": [text] }))).collect();
    let document = json!({ "policies": entries });
    assert_eq!(read(to_yaml(&document).unwrap()).unwrap(), document);
}

#[test]
fn references_stop_expanding_at_the_size_of_a_document() {
    // Any text file will do. Each alias reads it again.
    let large = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ctl/document/files.rs");
    let headers: String = (0..20_000).map(|number| format!("h{number}: *large, ")).collect();
    let error = read(format!("x-a: &large {{file: {}}}\nsinks: {{a: {{headers: {{{headers}}}}}}}", large.display()));
    assert!(error.unwrap_err().to_string().contains("with its references, a document may have 8 MiB"));
}
