//! The payload of `FUNCTION DUMP`: the source of each library after a marker byte.

use bytes::Bytes;

use super::encode::Encoder;
use super::{DecodeError, Decoder, add_footer, check_footer, ensure};

const LIBRARY: u8 = 245;

/// The version of Redis 7.0, which introduced functions.
const VERSION: u16 = 10;

/// Encodes the sources of libraries.
pub fn encode_libraries<'a>(sources: impl IntoIterator<Item = &'a Bytes>) -> Vec<u8> {
    let mut encoder = Encoder::default();
    for source in sources {
        encoder.output.push(LIBRARY);
        encoder.string(source);
    }
    add_footer(encoder.output, VERSION)
}

/// Decodes the sources of libraries, which may take `max_bytes` together.
///
/// # Errors
/// When the payload is invalid or too large.
pub fn decode_libraries(payload: &[u8], max_bytes: usize) -> Result<Vec<Bytes>, DecodeError> {
    let (body, version) = check_footer(payload)?;
    let (mut decoder, mut sources) = (Decoder::new(body, version, max_bytes), Vec::new());
    while !decoder.source.is_empty() {
        ensure(decoder.byte()? == LIBRARY)?;
        sources.push(decoder.element()?);
    }
    Ok(sources)
}
