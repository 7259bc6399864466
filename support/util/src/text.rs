//! Decodes text files as editors and spreadsheets save them, and escapes text for terminals.

use std::borrow::Cow;
use std::io;
use std::path::Path;

/// A file is not UTF-8, and not UTF-16 with a byte order mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is neither UTF-8 nor UTF-16 with a byte order mark (BOM), or it has NUL characters: save it as UTF-8 text \
     (in Excel, \"CSV UTF-8\")"
)]
pub struct TextEncodingError;

/// Decodes UTF-8, or the UTF-16 that a byte order mark announces. Classic Mac line endings are converted.
///
/// # Errors
/// [`TextEncodingError`] if the bytes are in neither encoding.
pub fn decode(bytes: &[u8]) -> Result<String, TextEncodingError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // Text has no NUL. Without this check, unmarked UTF-16 would pass as UTF-8.
    if is_malformed || text.contains('\0') {
        return Err(TextEncodingError);
    }
    Ok(if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") })
}

/// Reads a text file, in any encoding that [`decode`] accepts.
///
/// # Errors
/// If it cannot be read or is not text.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Removes the value from serde's `invalid type: string "…", expected …`, because it may be a misplaced secret.
pub fn without_quoted_value(message: &str) -> String {
    let value_start = message.find("invalid type: ").and_then(|at| Some(at + message[at..].find(['"', '`'])?));
    match value_start.zip(message.rfind(", expected ")) {
        Some((start, end)) if start < end => [message[..start].trim_end(), &message[end..]].concat(),
        _ => message.to_owned(),
    }
}

/// Returns whether a terminal would act on the character instead of showing it: a control character, a line separator,
/// or a character that reorders the text around it.
pub fn is_terminal_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces the characters that a terminal would act on with escapes such as `\n` and `\u{1b}`.
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_terminal_control(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Like [`escape_controls`], with JSON escapes, so that the document keeps its meaning. A serializer escapes only the
/// characters below U+0020.
pub fn escape_controls_in_json(json: &str) -> Cow<'_, str> {
    let is_escaped = |character: char| character > ' ' && is_terminal_control(character);
    if !json.contains(is_escaped) {
        return json.into();
    }
    let escape = |character: char| {
        if is_escaped(character) { format!("\\u{:04x}", u32::from(character)) } else { character.into() }
    };
    json.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_encodings_decode_to_same_text() {
        let text = "Motörgruppe;1\r\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        let marked = |mark: &[u8], rest: &[u8]| [mark, rest].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            marked(&[0xEF, 0xBB, 0xBF], text.as_bytes()),
            marked(&[0xFF, 0xFE], &little),
            marked(&[0xFE, 0xFF], &big),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
    }

    #[test]
    fn terminal_control_characters_are_escaped() {
        assert_eq!(escape_controls("ä\u{1b}[2J\n\u{9b}\u{202e}"), "ä\\u{1b}[2J\\n\\u{9b}\\u{202e}");
        assert_eq!(escape_controls_in_json("{\"ä\":\"\u{9b}\u{7f}\"}\n"), "{\"ä\":\"\\u009b\\u007f\"}\n");
    }

    #[test]
    fn invalid_encoding_is_rejected() {
        let windows_1252 = &b"Mot\xF6r"[..];
        let utf32 = b"\xFF\xFE\0\0a\0\0\0";
        for bytes in [windows_1252, b"a\0b\0", b"\0a\0b", utf32, b"\xFF\xFEa", b"\xFF\xFE\0\xD8"] {
            assert_eq!(decode(bytes), Err(TextEncodingError), "{bytes:?}");
        }
    }
}
