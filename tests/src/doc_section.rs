//! Parts of documents that programs write: each between `<!-- NAME -->` and the next `<!-- end -->`, on lines of their own.

use std::path::Path;

const END_MARKER: &str = "<!-- end -->";

/// Puts `text`, which ends with a line's end, in the place of what was there.
pub fn rewrite(document: &Path, name: &str, text: &str) {
    let whole = std::fs::read_to_string(document).expect("the document is there");
    let begin = format!("<!-- {name} -->\n");
    let (before, rest) = whole.split_once(&begin).unwrap_or_else(|| panic!("{}: no {begin}", document.display()));
    let (_, after) = rest.split_once(END_MARKER).unwrap_or_else(|| panic!("{}: no end of {name}", document.display()));
    std::fs::write(document, format!("{before}{begin}{text}{END_MARKER}{after}")).expect("the document is written");
}
