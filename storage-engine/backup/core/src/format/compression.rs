//! Zstandard, with one context of each kind per thread.
//!
//! Creating a context allocates its tables and executes `cpuid`, which traps in a virtual machine. That costs more than compressing a
//! small record.

use std::cell::RefCell;
use std::io::{self, Read as _};

use zstd::stream::read::Decoder;
use zstd::zstd_safe::{self, CCtx, DCtx, ResetDirective};

const LEVEL: i32 = 1;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

pub(crate) fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut packed: Vec<u8> = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    COMPRESSOR
        .with_borrow_mut(|context| context.compress(&mut packed, plain, LEVEL))
        .map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
    Ok(packed)
}

/// Decompresses into one buffer. `None` if the input is malformed, or the output exceeds `bytes_max`.
pub(crate) fn decompress_within(packed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut plain: Vec<u8> = Vec::with_capacity(bytes_max);
    DECOMPRESSOR.with_borrow_mut(|context| context.decompress(&mut plain, packed).ok())?;
    Some(plain)
}

/// Decompresses data of any size. `None` if the input is malformed.
pub(crate) fn decompress(packed: &[u8]) -> Option<Vec<u8>> {
    DECOMPRESSOR.with_borrow_mut(|context| {
        // The context's previous stream may have failed halfway.
        context.reset(ResetDirective::SessionOnly).ok()?;
        let mut plain: Vec<u8> = Vec::new();
        Decoder::with_context(packed, context).read_to_end(&mut plain).ok()?;
        Some(plain)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_keeps_nothing_of_its_last_use() {
        let plain: Vec<u8> = (0..20_000_u32).flat_map(u32::to_le_bytes).collect();
        let packed: Vec<u8> = zstd::bulk::compress(&plain, LEVEL).unwrap();
        for _ in 0..2 {
            assert_eq!(compress(&plain).unwrap(), packed);
            assert_eq!(decompress(&packed[..packed.len() / 2]), None);
            assert_eq!(decompress(&packed).as_ref(), Some(&plain));
            assert_eq!(decompress(&packed[..packed.len() / 2]), None);
            assert_eq!(decompress_within(&packed, plain.len()).as_ref(), Some(&plain));
            assert_eq!(decompress_within(&packed, plain.len() - 1), None);
        }
    }
}
