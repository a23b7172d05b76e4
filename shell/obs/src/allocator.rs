//! The global allocator of the `mast` binary.
#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_void;

unsafe extern "C" {
    fn mi_malloc(size: usize) -> *mut c_void;
}

/// mimalloc, without padding for an alignment that every block has.
///
/// [`MiMalloc`] always asks for alignment. Unless a free block is at hand, mimalloc then takes a slow path and pads the
/// request, so a value that fills its size class lands in the next one.
pub struct Allocator;

// SAFETY: every block comes from mimalloc, which frees and resizes aligned and plain blocks alike.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= size_of::<usize>() {
            // SAFETY: it accepts any size, and its blocks are aligned to a word.
            unsafe { mi_malloc(layout.size()).cast() }
        } else {
            // SAFETY: the caller has the same obligations.
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_usable_size(block: *const c_void) -> usize;
    }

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
                            assert_eq!(mi_usable_size(block.cast()), size);
                        }
                        Allocator.dealloc(block, layout);
                    }
                }
            }
        }
    }
}
