//! Valkey's compressed files. The `lz4` and `zstd` programs wrote the two short frames.

use std::io::{self, Read, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use super::{collections, write};
use crate::{Decompressor, Format, is_compressed};

const HEADER_BYTES: usize = 7;

const LZ4: &[u8] = b"VCS\x01\x01\x00\x01\
    \x04\x22\x4d\x18\x74\x40\xbd\x20\x00\x00\x00\xff\x02VALKEY081\xfe\x00\x00\x01k\x28ab\x02\x00\x13\x90\xff\0\0\0\0\0\0\0\0\
    \x08\x79\xc8\xc7\0\0\0\0\x97\xb5\xf2\x96";

const ZSTD: &[u8] = b"VCS\x01\x02\x00\x01\
    \x28\xb5\x2f\xfd\x04\x58\x05\x01\x00\xd0VALKEY081\xfe\x00\x00\x01k\x28ab\xff\0\0\0\0\0\0\0\0\
    \x01\x00\xf7\xb8\x25\x60\xc9\x83\x7e";

fn content() -> Vec<u8> {
    [&b"VALKEY081\xfe\x00\x00\x01k\x28"[..], &b"ab".repeat(20), b"\xff\0\0\0\0\0\0\0\0"].concat()
}

fn decompress(file: &[u8]) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    Decompressor::new(file)?.read_to_end(&mut content)?;
    Ok(content)
}

#[test]
fn a_frame_is_decompressed_and_what_follows_it_is_not() {
    for file in [LZ4, ZSTD] {
        assert!(is_compressed(file));
        assert_eq!(decompress(file).unwrap(), content());
        assert_eq!(decompress(&[file, b"*1\r\n"].concat()).unwrap(), [&content()[..], b"*1\r\n"].concat());
    }
}

#[test]
fn a_frame_of_many_blocks_is_decompressed() {
    let content = write(Format::Valkey, &collections(5_000));
    let blocks = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Linked).content_checksum(true);
    let mut lz4 = FrameEncoder::with_frame_info(blocks, LZ4[..HEADER_BYTES].to_vec());
    lz4.write_all(&content).unwrap();
    let zstd = [&ZSTD[..HEADER_BYTES], &compress_to_vec(&content[..], CompressionLevel::Fastest)].concat();
    for file in [lz4.finish().unwrap(), zstd] {
        assert!(content.len() > 1 << 17 && decompress(&file).unwrap() == content);
    }
}

#[test]
fn a_truncated_or_changed_file_is_refused() {
    for file in [LZ4, ZSTD] {
        for len in 0..file.len() {
            assert!(decompress(&file[..len]).unwrap_or_default().is_empty(), "{len} bytes");
        }
        let name = file.iter().position(|byte| *byte == b'k').unwrap();
        for at in (0..HEADER_BYTES).chain([name, file.len() - 1]) {
            let mut changed = file.to_vec();
            changed[at] ^= 0x10;
            assert!(decompress(&changed).is_err(), "byte {at}");
        }
    }
}
