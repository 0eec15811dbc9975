//! zstd with a codebook. Frames have no magic number, length or codebook id, because
//! they never leave the process, and those would add a tenth to a small value.

use std::cell::RefCell;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use keyval_types::Database;
use zstd::zstd_safe::{CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, compress_bound};

/// Level 3 leaves a sixteenth fewer bytes of JSON, and takes a third longer.
const LEVEL: i32 = 1;

thread_local! {
    // Working memory only: no frame depends on what a context has done before.
    static COMPRESSION: RefCell<CCtx<'static>> = RefCell::new(compression_context());
    static DECOMPRESSION: RefCell<DCtx<'static>> = RefCell::new(decompression_context());
}

fn compression_context() -> CCtx<'static> {
    let mut context = CCtx::create();
    for parameter in
        [CParameter::Format(FrameFormat::Magicless), CParameter::ContentSizeFlag(false), CParameter::DictIdFlag(false)]
    {
        context.set_parameter(parameter).expect("zstd knows the parameter");
    }
    context
}

fn decompression_context() -> DCtx<'static> {
    let mut context = DCtx::create();
    context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("zstd knows the parameter");
    context
}

/// What decompresses the frames of one [`Encoder`]. It holds fragments of its database's values.
pub struct Codebook {
    tables: DDict<'static>,
    contents: Box<[u8]>,
    /// Built when a write first has to compress a leaf again.
    compression_tables: OnceLock<CDict<'static>>,
    database: Database,
    is_retired: AtomicBool,
}

impl Codebook {
    /// Has every walk rewrite the values that use this codebook, so that it is freed.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// An encoder for this codebook, whose own may be gone.
    pub(in crate::keyspace) fn encoder(self: &Arc<Self>) -> Encoder {
        let tables = self.compression_tables.get_or_init(|| CDict::create(&self.contents, LEVEL));
        Encoder { tables: tables.clone(), codebook: self.clone() }
    }

    pub(in crate::keyspace) fn decompress(&self, frame: &[u8], length: usize) -> Vec<u8> {
        let mut plain = Vec::with_capacity(length);
        let written =
            DECOMPRESSION.with_borrow_mut(|context| context.decompress_using_ddict(&mut plain, frame, &self.tables));
        assert_eq!(written, Ok(length), "a frame decompresses with the codebook that compressed it");
        plain
    }
}

impl fmt::Debug for Codebook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Codebook").field("database", &self.database).finish_non_exhaustive()
    }
}

/// Compresses the values of one database. Its tables are several times as large as the codebook,
/// so values keep only that alive. Clones share both.
#[derive(Clone)]
pub struct Encoder {
    tables: CDict<'static>,
    codebook: Arc<Codebook>,
}

impl Encoder {
    /// `contents` are a codebook that zstd has trained, some typical text, or empty.
    pub fn new(database: Database, contents: &[u8]) -> Self {
        let codebook = Codebook {
            tables: DDict::create(contents),
            contents: contents.into(),
            compression_tables: OnceLock::new(),
            database,
            is_retired: false.into(),
        };
        Self { tables: CDict::create(contents, LEVEL), codebook: Arc::new(codebook) }
    }

    /// What decompresses this encoder's frames.
    pub fn codebook(&self) -> &Arc<Codebook> {
        &self.codebook
    }

    /// Whether a value of this encoder's database may go on using a codebook. A collection that was
    /// copied from another database has that one's.
    pub(in crate::keyspace) fn tolerates(&self, codebook: &Codebook) -> bool {
        codebook.database == self.codebook.database && !codebook.is_retired.load(Ordering::Relaxed)
    }

    pub(super) fn compress(&self, plain: &[u8]) -> Vec<u8> {
        let mut frame = Vec::with_capacity(compress_bound(plain.len()));
        let written =
            COMPRESSION.with_borrow_mut(|context| context.compress_with_cdict(&mut frame, plain, &self.tables));
        written.expect("the buffer has room for any frame");
        frame
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.codebook.fmt(f)
    }
}
