//! The released paths under `mast::import`.

pub use mast_import::{Disk, Report, Source};

pub mod mosquitto {
    pub use mast_import::mosquitto::{Import, Progress};
}
