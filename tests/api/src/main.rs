//! Uses every released item of `mast` and `mast-core`. A compile error here is a break of the released API.
#![allow(warnings, clippy::all)]

fn main() {}

include!("support.rs");

// Oldest release first. Each file holds only the lines that earlier files lack.
include!("../releases/e80f533.rs");
include!("../releases/97677fd.rs");
include!("../releases/f6ab1fa.rs");
include!("../releases/59235fa.rs");
include!("../releases/9896c92.rs");
