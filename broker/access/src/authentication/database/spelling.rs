//! Detects that a database has found a row under another spelling of its key, if the query does not return the key.
//!
//! The key's type is not known. But if a name that nobody would store finds the same row, that shows how keys are compared,
//! and so which spelling is the normal one. This cannot work for letter case and accents, which have no normal form.

use super::driver::DatabaseKind;

/// Names to look up, which show that a client's name is not spelled as its key.
pub struct SpellingProbe {
    /// It is another spelling if this name finds the same row.
    pub equivalent: String,
    /// Unless this one does too: the query then ignores that part of a name.
    pub different: String,
}

/// Returns a probe for each type of key in whose normal form `name` is not.
pub fn probes(name: &str, kind: DatabaseKind) -> Vec<SpellingProbe> {
    [padding_probe(name), number_probe(name, kind), uuid_probe(name)].into_iter().flatten().collect()
}

fn padding_probe(name: &str) -> Option<SpellingProbe> {
    name.ends_with(' ').then(|| SpellingProbe { equivalent: format!("{name}   "), different: format!("{name}  ~") })
}

fn number_probe(name: &str, kind: DatabaseKind) -> Option<SpellingProbe> {
    let is_normal = name.parse::<i128>().is_ok_and(|number| number.to_string() == name);
    let unsigned = name.trim_start().trim_start_matches(['+', '-']);
    // PostgreSQL also ignores leading zeros in MAC and IP addresses.
    let is_address = name.contains(':') || name.matches(['.', '-']).count() > 1;
    let looks_like_number = unsigned.starts_with(|first| matches!(first, '0'..='9' | '.')) && !is_address;
    // MySQL reads any other text as 0.
    let may_be_number = looks_like_number || kind == DatabaseKind::Mysql;
    let has_radix =
        kind == DatabaseKind::Postgres && matches!(unsigned.get(..2), Some("0x" | "0X" | "0o" | "0O" | "0b" | "0B"));
    let (prefix, digits) = name.split_at(name.len() - unsigned.len() + if has_radix { 2 } else { 0 });
    (may_be_number && !is_normal).then(|| SpellingProbe {
        equivalent: format!("{prefix}00000000{digits}"),
        different: format!("{prefix}10110111{digits}"),
    })
}

fn uuid_probe(name: &str) -> Option<SpellingProbe> {
    let digits = name.replace(['-', '{', '}'], "").to_ascii_lowercase();
    if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let normal = hyphenate_uuid(&digits);
    // Only the hyphens tell a UUID from text whose case is ignored.
    (name != normal).then(|| SpellingProbe {
        different: digits.chars().rev().collect(),
        equivalent: if name.contains('-') { digits } else { normal },
    })
}

/// Groups the 32 hexadecimal digits of a UUID.
pub fn hyphenate_uuid(digits: &str) -> String {
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]).join("-")
}
