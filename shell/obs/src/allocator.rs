//! The global allocator of the `mast` binary.

pub use mimalloc::MiMalloc as Allocator;

#[cfg(test)]
#[expect(unsafe_code, reason = "an allocator has no safe interface")]
mod tests {
    use super::*;
    use std::alloc::{GlobalAlloc, Layout};

    /// The types that exist once per device are sized to fill a class, so padding for alignment would waste memory.
    #[test]
    fn blocks_are_aligned_and_a_value_that_fills_its_size_class_stays_in_it() {
        for align in [8, 1, 16, 128, 4096] {
            for size in [8, 48, 80, 112, 384] {
                let layout = Layout::from_size_align(size, align).expect("a layout");
                // SAFETY: the size is not zero, and each block is freed once, after its last use.
                unsafe {
                    let blocks: [*mut u8; 200] = std::array::from_fn(|_| Allocator.alloc(layout));
                    for block in blocks {
                        assert!(!block.is_null() && block.addr().is_multiple_of(align));
                        if align <= size_of::<usize>() {
                            assert_eq!(mimalloc::usable_size(block), size);
                        }
                        Allocator.dealloc(block, layout);
                    }
                }
            }
        }
    }
}
