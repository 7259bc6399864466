//! Rewrites generated sections of documents. A section lies between the lines `<!-- NAME -->` and `<!-- end -->`.

use std::path::Path;

const END_MARKER: &str = "<!-- end -->";

/// Replaces the section `name` of `document` with `text`, which must end with a newline.
pub fn rewrite(document: &Path, name: &str, text: &str) {
    let whole = std::fs::read_to_string(document).expect("failed to read the document");
    let begin = format!("<!-- {name} -->\n");
    let (before, rest) = whole.split_once(&begin).unwrap_or_else(|| panic!("{}: no {begin}", document.display()));
    let (_, after) = rest.split_once(END_MARKER).unwrap_or_else(|| panic!("{}: no end of {name}", document.display()));
    std::fs::write(document, format!("{before}{begin}{text}{END_MARKER}{after}"))
        .expect("failed to write the document");
}
