//! Compressors for data that arrives in pieces. Each one has a window of at most 256 KiB, and needs additional memory
//! that depends on its level.

use std::cell::Cell;
use std::io::{self, Write};
use std::rc::Rc;

use zstd::zstd_safe::CParameter;

use super::CompressionAlgorithm;

/// Window of Brotli and Zstandard, as a power of two. A small window is sufficient for the repetitions in a page, and
/// every active response needs one.
const WINDOW_LOG: u32 = 18;
/// Size of the output buffer of Brotli in bytes.
const BROTLI_BUFFER_BYTES: usize = 4 * 1024;

/// Limits the number of responses that a worker compresses at the same time.
#[derive(Debug, Default)]
pub(crate) struct CodecLimiter(Rc<Cell<usize>>);

/// Permit for one compressor. It is released when it is dropped.
#[derive(Debug)]
pub(crate) struct CodecPermit(Rc<Cell<usize>>);

impl CodecLimiter {
    /// Returns a permit for a compressor if fewer than `max` are in use.
    pub(crate) fn try_acquire(&self, max: usize) -> Option<CodecPermit> {
        if self.0.get() >= max {
            return None;
        }
        self.0.set(self.0.get() + 1);
        Some(CodecPermit(Rc::clone(&self.0)))
    }
}

impl Drop for CodecPermit {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// Compressor for one response.
pub(crate) struct Codec {
    inner: CodecInner,
    /// True if the compressor holds input that is not in its output yet.
    holds: bool,
    _permit: CodecPermit,
}

enum CodecInner {
    Gzip(flate2::write::GzEncoder<Vec<u8>>),
    Brotli(Box<brotli::CompressorWriter<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
    /// The compressor has finished, or could not be created.
    Ended,
}

impl std::fmt::Debug for Codec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Codec")
            .field("holds", &self.holds)
            .finish_non_exhaustive()
    }
}

impl Codec {
    /// Creates a compressor. `level` is from 1 to 9.
    pub(crate) fn new(algorithm: CompressionAlgorithm, level: u8, permit: CodecPermit) -> Self {
        let inner = match algorithm {
            CompressionAlgorithm::Gzip => CodecInner::Gzip(flate2::write::GzEncoder::new(
                Vec::new(),
                flate2::Compression::new(level.into()),
            )),
            CompressionAlgorithm::Brotli => {
                let writer = brotli::CompressorWriter::new(Vec::new(), BROTLI_BUFFER_BYTES, level.into(), WINDOW_LOG);
                CodecInner::Brotli(Box::new(writer))
            }
            CompressionAlgorithm::Zstd => new_zstd_encoder(level).map_or(CodecInner::Ended, CodecInner::Zstd),
        };

        Self {
            inner,
            holds: false,
            _permit: permit,
        }
    }

    /// Compresses a piece of data, and appends the output that is available to `out`.
    pub(crate) fn compress(&mut self, data: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        self.holds = true;
        match &mut self.inner {
            CodecInner::Gzip(encoder) => encoder.write_all(data)?,
            CodecInner::Brotli(encoder) => encoder.write_all(data)?,
            CodecInner::Zstd(encoder) => encoder.write_all(data)?,
            CodecInner::Ended => return Err(io::ErrorKind::OutOfMemory.into()),
        }
        self.append_output(out);
        Ok(())
    }

    /// Returns true if a flush would give the client more data.
    pub(crate) fn has_pending_output(&self) -> bool {
        self.holds
    }

    /// Appends the compressed output for all previous input to `out`.
    pub(crate) fn flush(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        self.holds = false;
        match &mut self.inner {
            CodecInner::Gzip(encoder) => encoder.flush()?,
            CodecInner::Brotli(encoder) => encoder.flush()?,
            CodecInner::Zstd(encoder) => encoder.flush()?,
            CodecInner::Ended => return Err(io::ErrorKind::OutOfMemory.into()),
        }
        self.append_output(out);
        Ok(())
    }

    /// Ends the compressed data, and appends the rest of it to `out`.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        self.holds = false;
        let rest = match std::mem::replace(&mut self.inner, CodecInner::Ended) {
            CodecInner::Gzip(encoder) => encoder.finish()?,
            CodecInner::Brotli(encoder) => encoder.into_inner(),
            CodecInner::Zstd(encoder) => encoder.finish()?,
            CodecInner::Ended => return Err(io::ErrorKind::OutOfMemory.into()),
        };
        out.extend_from_slice(&rest);
        Ok(())
    }

    fn append_output(&mut self, out: &mut Vec<u8>) {
        let output = match &mut self.inner {
            CodecInner::Gzip(encoder) => encoder.get_mut(),
            CodecInner::Brotli(encoder) => encoder.get_mut(),
            CodecInner::Zstd(encoder) => encoder.get_mut(),
            CodecInner::Ended => return,
        };
        out.append(output);
    }
}

fn new_zstd_encoder(level: u8) -> io::Result<zstd::stream::write::Encoder<'static, Vec<u8>>> {
    let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), level.into())?;
    encoder.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
    Ok(encoder)
}
