//! Reads a command between the keys of a file, which is a RESP array of bulk strings.

use bytes::Bytes;
use keyval_engine::rdb::{DecodeError, Decoder, Source};

/// The name and the arguments of a command.
pub fn read(decoder: &mut Decoder<impl Source>) -> Result<Vec<Bytes>, DecodeError> {
    match length(decoder, b'*')? {
        0 => Err(DecodeError::Corrupt),
        count => (0..count).map(|_| argument(decoder)).collect(),
    }
}

fn argument(decoder: &mut Decoder<impl Source>) -> Result<Bytes, DecodeError> {
    let len = length(decoder, b'$')?;
    let bytes = decoder.raw(len)?;
    expect(decoder, b'\r')?;
    expect(decoder, b'\n').map(|()| bytes)
}

/// Reads a line with `marker` and a decimal number.
fn length(decoder: &mut Decoder<impl Source>, marker: u8) -> Result<u64, DecodeError> {
    expect(decoder, marker)?;
    let mut length: Option<u64> = None;
    loop {
        match (decoder.byte()?, length) {
            (digit @ b'0'..=b'9', _) => {
                let longer =
                    length.unwrap_or(0).checked_mul(10).and_then(|tens| tens.checked_add(u64::from(digit - b'0')));
                length = Some(longer.ok_or(DecodeError::Corrupt)?);
            }
            (b'\r', Some(length)) => return expect(decoder, b'\n').map(|()| length),
            _ => return Err(DecodeError::Corrupt),
        }
    }
}

fn expect(decoder: &mut Decoder<impl Source>, byte: u8) -> Result<(), DecodeError> {
    if decoder.byte()? == byte { Ok(()) } else { Err(DecodeError::Corrupt) }
}
