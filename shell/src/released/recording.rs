//! The released paths under `mast::recording`.

pub use crate::recording::{directory as shelf, writer as tape};
pub use mast_recording::build;

pub mod directory {
    pub use mast_recording::directory::{
        RecordingDirectory, RecordingDirectory as Shelf, RecordingFile as Kept, RecordingFile,
        RecordingOptions, RecordingOptions as Wanted, SEGMENTS, ShardFiles as Place, ShardFiles,
        StartError as Refused, StartError,
    };
}

pub mod file {
    pub use mast_recording::file::{Blocks, EXTENSION, Ends, HEAD, Head, write_block, write_head};
}

pub mod trace {
    pub use mast_recording::trace::Trace;
}

pub mod writer {
    pub use mast_recording::writer::{Progress, RecordingWriter, RecordingWriter as Tape, TooLarge};
}
