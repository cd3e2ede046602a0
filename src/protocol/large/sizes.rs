//! `Sizes`: when a value becomes large, and how large its chunks are. Nodes with different sizes work together.

pub(crate) struct Sizes {
    /// A value of this many bytes becomes large when it is changed, and stays so until it has half as many.
    pub large_value: usize,
    /// The most bytes in a leaf, unless it has only one record.
    pub leaf: usize,
    /// The most children of a branch.
    pub fanout: usize,
    /// The bytes of records that travel in one message, or that form one row on disk.
    pub piece: usize,
}

impl Sizes {
    /// Returns the most bytes that are copied or saved while other keys wait.
    pub fn brief_work(&self) -> usize {
        4 * self.piece
    }
}

const USUAL: Sizes = Sizes {
    large_value: 16 << 10,
    leaf: 1 << 10,
    fanout: 16,
    piece: 256 << 10,
};

#[cfg(not(feature = "testing"))]
pub(crate) fn sizes() -> &'static Sizes {
    &USUAL
}

/// The simulator, the unit tests and any process with `THRIFTY_TINY_CHUNKS` cross all borders with short values.
#[cfg(feature = "testing")]
pub(crate) fn sizes() -> &'static Sizes {
    const TINY: Sizes = Sizes {
        large_value: 64,
        leaf: 32,
        fanout: 4,
        piece: 64,
    };
    // Even a collection with one item is large then.
    const ASKED: Sizes = Sizes {
        large_value: 24,
        ..TINY
    };
    static IS_ASKED: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| std::env::var_os("THRIFTY_TINY_CHUNKS").is_some());
    if cfg!(test) || crate::sys::simulated::kernel::KERNEL.get().is_some() {
        &TINY
    } else if *IS_ASKED {
        &ASKED
    } else {
        &USUAL
    }
}
