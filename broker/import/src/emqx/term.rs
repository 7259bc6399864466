//! Erlang's values: in its binary format, as in tables, and as text, as in `acl.conf`.

use super::hocon::quoted;
use crate::source::{number, take};

/// Levels of tuples, lists and maps.
const DEEPEST: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Term {
    Atom(String),
    Integer(i64),
    /// A binary, a string, or a list of numbers below 256: Erlang cannot tell the last two apart.
    Bytes(Vec<u8>),
    Tuple(Vec<Term>),
    List(Vec<Term>),
    Map(Vec<(Term, Term)>),
    /// A value that no import needs, such as a process id.
    Other,
}

impl Term {
    /// Empty if it is something else.
    pub fn atom(&self) -> &str {
        if let Term::Atom(name) = self { name } else { "" }
    }

    pub fn bytes(&self) -> Option<&[u8]> {
        if let Term::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self.bytes()?).ok()
    }

    pub fn integer<T: TryFrom<i64>>(&self) -> Option<T> {
        if let Term::Integer(number) = self { T::try_from(*number).ok() } else { None }
    }

    /// Empty if it is something else.
    pub fn tuple(&self) -> &[Term] {
        if let Term::Tuple(items) = self { items } else { &[] }
    }

    pub fn list(&self) -> Option<&[Term]> {
        if let Term::List(items) = self { Some(items) } else { None }
    }

    /// `{tag, Value}`
    pub fn tagged(&self) -> Option<(&str, &Term)> {
        if let [tag, value] = self.tuple() { Some((tag.atom(), value)) } else { None }
    }

    /// The value of a map's key; [`Term::Other`] if there is none.
    pub fn get(&self, key: &str) -> &Term {
        let Term::Map(pairs) = self else { return &Term::Other };
        pairs.iter().find(|(name, _)| name.atom() == key).map_or(&Term::Other, |(_, value)| value)
    }

    /// The bytes of a payload, which may be in pieces.
    pub fn flattened(&self) -> Option<Vec<u8>> {
        let pieces = || Some(self.list()?.iter().map(Term::flattened).collect::<Option<Vec<_>>>()?.concat());
        self.bytes().map(Vec::from).or_else(|| self.integer().map(|byte| vec![byte])).or_else(pieces)
    }

    /// From the External Term Format.
    pub fn decode(bytes: &[u8]) -> Option<Term> {
        const VERSION: [u8; 1] = [131];
        decode(&mut bytes.strip_prefix(&VERSION)?, 0)
    }

    /// The terms of a text, each with the number of its line. The error is a line, too.
    pub fn parse_all(text: &str) -> Result<Vec<(usize, Term)>, usize> {
        let mut rest = text;
        let mut terms = Vec::new();
        let mut line = 1;
        let mut counted = 0;
        while eat(&mut rest, "") && !rest.is_empty() {
            line += text[counted..text.len() - rest.len()].matches('\n').count();
            counted = text.len() - rest.len();
            terms.push((line, parse(&mut rest, 0).filter(|_| eat(&mut rest, ".")).ok_or(line)?));
        }
        Ok(terms)
    }
}

/// Reserves no memory for the lengths that the input claims.
fn decode(rest: &mut &[u8], depth: usize) -> Option<Term> {
    let next = |rest: &mut &[u8]| (depth < DEEPEST).then(|| decode(rest, depth + 1))?;
    let items = |rest: &mut &[u8], width| (0..number(rest, width)?).map(|_| next(rest)).collect::<Option<Vec<_>>>();
    let bytes = |rest: &mut &[u8], width| number(rest, width).and_then(|length| take(rest, length)).map(Vec::from);
    let after_node = |rest: &mut &[u8], length| next(rest).and_then(|_| take(rest, length)).map(|_| Term::Other);
    Some(match number(rest, 1)? {
        97 => Term::Integer(number(rest, 1)? as i64),
        98 => Term::Integer((number(rest, 4)? as i32).into()),
        110 => {
            let length = number(rest, 1)?;
            let is_negative = number(rest, 1)? != 0;
            let add = |sum: i64, digit: &u8| sum.checked_mul(256)?.checked_add((*digit).into());
            let size = take(rest, length)?.iter().try_rfold(0, add);
            size.map_or(Term::Other, |size| Term::Integer(if is_negative { -size } else { size }))
        }
        100 | 118 => Term::Atom(String::from_utf8_lossy(&bytes(rest, 2)?).into()),
        115 | 119 => Term::Atom(String::from_utf8_lossy(&bytes(rest, 1)?).into()),
        104 => Term::Tuple(items(rest, 1)?),
        105 => Term::Tuple(items(rest, 4)?),
        106 => Term::List(Vec::new()),
        107 => Term::Bytes(bytes(rest, 2)?),
        108 => {
            let mut list = items(rest, 4)?;
            list.extend(Some(next(rest)?).filter(|tail| tail.list().is_none()));
            Term::List(list)
        }
        109 => Term::Bytes(bytes(rest, 4)?),
        116 => Term::Map((0..number(rest, 4)?).map(|_| Some((next(rest)?, next(rest)?))).collect::<Option<_>>()?),
        // Floats, process ids, ports, references and functions.
        70 => take(rest, 8).map(|_| Term::Other)?,
        88 | 120 => after_node(rest, 12)?,
        89 => after_node(rest, 8)?,
        90 => number(rest, 2).and_then(|words| after_node(rest, 4 + 4 * words))?,
        112 => number(rest, 4).and_then(|size| take(rest, size.checked_sub(4)?)).map(|_| Term::Other)?,
        113 => (0..3).try_fold(Term::Other, |other, _| next(rest).map(|_| other))?,
        _ => return None,
    })
}

/// Skips blanks and comments, and then `token` if it is there.
fn eat(rest: &mut &str, token: &str) -> bool {
    *rest = rest.trim_start();
    while rest.starts_with('%') {
        *rest = rest.split_once('\n').unwrap_or_default().1.trim_start();
    }
    rest.strip_prefix(token).map(|after| *rest = after).is_some()
}

fn parse(rest: &mut &str, depth: usize) -> Option<Term> {
    let items = |rest: &mut &str, end| {
        let mut items = Vec::new();
        while !eat(rest, end) {
            let may_follow = depth < DEEPEST && (items.is_empty() || eat(rest, ","));
            items.push(may_follow.then(|| parse(rest, depth + 1))??);
        }
        Some(items)
    };
    if eat(rest, "{") {
        items(rest, "}").map(Term::Tuple)
    } else if eat(rest, "[") {
        items(rest, "]").map(Term::List)
    } else if eat(rest, "<<\"") {
        quoted(rest, '"').filter(|_| eat(rest, ">>") || eat(rest, "/utf8>>")).map(|text| Term::Bytes(text.into()))
    } else if eat(rest, "\"") {
        quoted(rest, '"').map(|text| Term::Bytes(text.into()))
    } else if eat(rest, "'") {
        quoted(rest, '\'').map(Term::Atom)
    } else {
        let (word, after) = rest.split_at(rest.find(|c: char| !c.is_alphanumeric() && c != '_')?);
        *rest = after;
        (!word.is_empty()).then(|| word.parse().map_or_else(|_| Term::Atom(word.into()), Term::Integer))
    }
}
