//! Writes DER, so that a generated certificate can have any form.

pub fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(contents.len()).expect("element is too long").to_be_bytes();
    let header: &[u8] = match contents.len() {
        0..128 => &[tag, low],
        128..256 => &[tag, 0x81, low],
        _ => &[tag, 0x82, high, low],
    };
    [header, contents].concat()
}

pub fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    element(0x30, &parts.concat())
}

/// Encodes a constructed element with a context-specific tag.
pub fn tagged(number: u8, parts: &[Vec<u8>]) -> Vec<u8> {
    element(0xA0 | number, &parts.concat())
}

/// Encodes a number below 128.
pub fn integer(number: u8) -> Vec<u8> {
    element(0x02, &[number])
}

pub fn boolean_true() -> Vec<u8> {
    element(0x01, &[0xFF])
}

pub fn null() -> Vec<u8> {
    element(0x05, &[])
}

/// Encodes a bit string of up to eight named bits, which must not all be clear.
pub fn flags(bits: u8) -> Vec<u8> {
    element(0x03, &[bits.trailing_zeros() as u8, bits])
}

pub fn oid(dotted: &str) -> Vec<u8> {
    let oid: x509_parser::asn1_rs::Oid<'_> = dotted.parse().expect("invalid OID");
    element(0x06, oid.as_bytes())
}

/// Encodes the first second of a year, in the type that RFC 5280 demands for it.
pub fn start_of_year(year: u16) -> Vec<u8> {
    let text = format!("{year}0101000000Z");
    if year < 2050 { element(0x17, &text.as_bytes()[2..]) } else { element(0x18, text.as_bytes()) }
}
