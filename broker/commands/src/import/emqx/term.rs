//! Parses Erlang terms: in the binary External Term Format, as in Mnesia tables, and as text, as in `acl.conf`.

use super::hocon::take_quoted;
use crate::import::source::{take_be_number, take_bytes};

/// Maximum nesting of tuples, lists and maps.
const MAX_DEPTH: usize = 64;

/// An Erlang value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErlangTerm {
    Atom(String),
    Integer(i64),
    /// A binary, a string, or a list of numbers below 256: Erlang does not distinguish the last two.
    Bytes(Vec<u8>),
    Tuple(Vec<ErlangTerm>),
    List(Vec<ErlangTerm>),
    Map(Vec<(ErlangTerm, ErlangTerm)>),
    /// A value that no import needs, such as a process id.
    Other,
}

impl ErlangTerm {
    /// Returns the atom's name, or an empty string if this is not an atom.
    pub fn atom(&self) -> &str {
        if let ErlangTerm::Atom(name) = self { name } else { "" }
    }

    pub fn bytes(&self) -> Option<&[u8]> {
        if let ErlangTerm::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self.bytes()?).ok()
    }

    pub fn integer<T: TryFrom<i64>>(&self) -> Option<T> {
        if let ErlangTerm::Integer(number) = self { T::try_from(*number).ok() } else { None }
    }

    /// Returns the tuple's items, or none if this is not a tuple.
    pub fn tuple(&self) -> &[ErlangTerm] {
        if let ErlangTerm::Tuple(items) = self { items } else { &[] }
    }

    pub fn list(&self) -> Option<&[ErlangTerm]> {
        if let ErlangTerm::List(items) = self { Some(items) } else { None }
    }

    /// Splits a pair `{tag, Value}` into the tag's name and the value.
    pub fn as_tagged_pair(&self) -> Option<(&str, &ErlangTerm)> {
        if let [tag, value] = self.tuple() { Some((tag.atom(), value)) } else { None }
    }

    /// Looks up the atom `key` in a map. Returns [`ErlangTerm::Other`] if it is missing, or if this is not a map.
    pub fn get(&self, key: &str) -> &ErlangTerm {
        let ErlangTerm::Map(pairs) = self else { return &ErlangTerm::Other };
        pairs.iter().find(|(name, _)| name.atom() == key).map_or(&ErlangTerm::Other, |(_, value)| value)
    }

    /// Concatenates iodata, that is, nested lists of binaries and bytes.
    pub fn flatten_iodata(&self) -> Option<Vec<u8>> {
        let pieces = || Some(self.list()?.iter().map(ErlangTerm::flatten_iodata).collect::<Option<Vec<_>>>()?.concat());
        self.bytes().map(Vec::from).or_else(|| self.integer().map(|byte| vec![byte])).or_else(pieces)
    }

    /// Decodes a term from the External Term Format.
    pub fn decode(bytes: &[u8]) -> Option<ErlangTerm> {
        const FORMAT_VERSION: [u8; 1] = [131];
        decode_binary_term(&mut bytes.strip_prefix(&FORMAT_VERSION)?, 0)
    }

    /// Parses a sequence of terms in Erlang syntax, each with its line number. The error is the line of the first
    /// invalid term.
    pub fn parse_all(text: &str) -> Result<Vec<(usize, ErlangTerm)>, usize> {
        let mut rest = text;
        let mut terms = Vec::new();
        let mut line = 1;
        let mut counted = 0;
        while eat(&mut rest, "") && !rest.is_empty() {
            line += text[counted..text.len() - rest.len()].matches('\n').count();
            counted = text.len() - rest.len();
            terms.push((line, parse_text_term(&mut rest, 0).filter(|_| eat(&mut rest, ".")).ok_or(line)?));
        }
        Ok(terms)
    }
}

/// Decodes one binary term. It does not preallocate, because the lengths in the input are untrusted.
fn decode_binary_term(rest: &mut &[u8], depth: usize) -> Option<ErlangTerm> {
    let next = |rest: &mut &[u8]| (depth < MAX_DEPTH).then(|| decode_binary_term(rest, depth + 1))?;
    let items =
        |rest: &mut &[u8], width| (0..take_be_number(rest, width)?).map(|_| next(rest)).collect::<Option<Vec<_>>>();
    let bytes = |rest: &mut &[u8], width| {
        take_be_number(rest, width).and_then(|length| take_bytes(rest, length)).map(Vec::from)
    };
    let after_node =
        |rest: &mut &[u8], length| next(rest).and_then(|_| take_bytes(rest, length)).map(|_| ErlangTerm::Other);
    Some(match take_be_number(rest, 1)? {
        97 => ErlangTerm::Integer(take_be_number(rest, 1)? as i64),
        98 => ErlangTerm::Integer((take_be_number(rest, 4)? as i32).into()),
        110 => {
            let length = take_be_number(rest, 1)?;
            let is_negative = take_be_number(rest, 1)? != 0;
            let add = |sum: i64, digit: &u8| sum.checked_mul(256)?.checked_add((*digit).into());
            let size = take_bytes(rest, length)?.iter().try_rfold(0, add);
            size.map_or(ErlangTerm::Other, |size| ErlangTerm::Integer(if is_negative { -size } else { size }))
        }
        100 | 118 => ErlangTerm::Atom(String::from_utf8_lossy(&bytes(rest, 2)?).into()),
        115 | 119 => ErlangTerm::Atom(String::from_utf8_lossy(&bytes(rest, 1)?).into()),
        104 => ErlangTerm::Tuple(items(rest, 1)?),
        105 => ErlangTerm::Tuple(items(rest, 4)?),
        106 => ErlangTerm::List(Vec::new()),
        107 => ErlangTerm::Bytes(bytes(rest, 2)?),
        108 => {
            let mut list = items(rest, 4)?;
            list.extend(Some(next(rest)?).filter(|tail| tail.list().is_none()));
            ErlangTerm::List(list)
        }
        109 => ErlangTerm::Bytes(bytes(rest, 4)?),
        116 => ErlangTerm::Map(
            (0..take_be_number(rest, 4)?).map(|_| Some((next(rest)?, next(rest)?))).collect::<Option<_>>()?,
        ),
        // Floats, process ids, ports, references and functions.
        70 => take_bytes(rest, 8).map(|_| ErlangTerm::Other)?,
        88 | 120 => after_node(rest, 12)?,
        89 => after_node(rest, 8)?,
        90 => take_be_number(rest, 2).and_then(|words| after_node(rest, 4 + 4 * words))?,
        112 => take_be_number(rest, 4)
            .and_then(|size| take_bytes(rest, size.checked_sub(4)?))
            .map(|_| ErlangTerm::Other)?,
        113 => (0..3).try_fold(ErlangTerm::Other, |other, _| next(rest).map(|_| other))?,
        _ => return None,
    })
}

/// Skips whitespace and comments, and consumes `token` if it follows. Returns whether it did.
fn eat(rest: &mut &str, token: &str) -> bool {
    *rest = rest.trim_start();
    while rest.starts_with('%') {
        *rest = rest.split_once('\n').unwrap_or_default().1.trim_start();
    }
    rest.strip_prefix(token).map(|after| *rest = after).is_some()
}

/// Parses one term in Erlang syntax from the start of `rest`.
fn parse_text_term(rest: &mut &str, depth: usize) -> Option<ErlangTerm> {
    let items = |rest: &mut &str, end| {
        let mut items = Vec::new();
        while !eat(rest, end) {
            let may_follow = depth < MAX_DEPTH && (items.is_empty() || eat(rest, ","));
            items.push(may_follow.then(|| parse_text_term(rest, depth + 1))??);
        }
        Some(items)
    };
    if eat(rest, "{") {
        items(rest, "}").map(ErlangTerm::Tuple)
    } else if eat(rest, "[") {
        items(rest, "]").map(ErlangTerm::List)
    } else if eat(rest, "<<\"") {
        take_quoted(rest, '"')
            .filter(|_| eat(rest, ">>") || eat(rest, "/utf8>>"))
            .map(|text| ErlangTerm::Bytes(text.into()))
    } else if eat(rest, "\"") {
        take_quoted(rest, '"').map(|text| ErlangTerm::Bytes(text.into()))
    } else if eat(rest, "'") {
        take_quoted(rest, '\'').map(ErlangTerm::Atom)
    } else {
        let (word, after) = rest.split_at(rest.find(|c: char| !c.is_alphanumeric() && c != '_')?);
        *rest = after;
        (!word.is_empty()).then(|| word.parse().map_or_else(|_| ErlangTerm::Atom(word.into()), ErlangTerm::Integer))
    }
}
