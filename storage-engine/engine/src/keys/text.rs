//! The text of a file that holds secrets.

use encoding_rs::UTF_8;
use zeroize::Zeroizing;

/// Decodes UTF-8, or the encoding that a byte order mark names. Invalid bytes become replacement characters.
///
/// The buffer has its final size from the start. `UTF_8.decode` may enlarge its own, which leaves a copy that nobody zeroes.
pub(super) fn decode(bytes: &[u8]) -> Zeroizing<String> {
    let mut decoder: encoding_rs::Decoder = UTF_8.new_decoder();
    let capacity: usize = decoder.max_utf8_buffer_length(bytes.len()).unwrap_or_default();
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    let _ = decoder.decode_to_string(bytes, &mut text, true);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_file_is_decoded_without_its_mark() {
        let marked = "\u{feff}€ 1";
        for bytes in [
            "€ 1".as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(*decode(&bytes), "€ 1");
        }
        assert_eq!(*decode(&[0x80; 100]), "\u{fffd}".repeat(100));
        assert_eq!(*decode(b""), "");
    }
}
