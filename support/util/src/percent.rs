//! Percent-encoding for the components of URLs and forms.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes `text` so that it is safe as one path segment, query value or form field.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED_CHARACTERS).to_string()
}

/// Decodes `%XX` sequences. Bytes that are not valid UTF-8 become U+FFFD, and `+` is left as it is.
pub fn decode_lossy(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_non_ascii_characters_survive_a_round_trip() {
        let text = "a/b c+ä?&=%-._~";
        assert_eq!(encode(text), "a%2Fb%20c%2B%C3%A4%3F%26%3D%25-._~");
        assert_eq!(decode_lossy(&encode(text)), text);
    }
}
