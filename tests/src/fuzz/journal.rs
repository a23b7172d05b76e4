//! Fuzz target `journal`: opens and salvages a store whose journal files were changed or lost.

use crate::store::history::{History, read_image};
use mast_store::StoreError;
use mast_store::files::Files;
use mast_store::files::fault::FaultFiles;
use mast_store::salvage::salvage;
use std::cell::OnceCell;
use std::io;
use std::sync::Arc;

thread_local! {
    static WRITTEN: OnceCell<Written> = const { OnceCell::new() };
}

/// An intact store to start from: its commit history, its disk and the names of its journal files.
struct Written {
    history: History,
    disk: FaultFiles,
    names: Vec<String>,
}

/// Commits until the journal has three segments.
fn write() -> Written {
    let mut history = History::start(7, false);
    loop {
        history.step();
        let mut names = history.under.files.list().expect("a list");
        names.retain(|name| name.starts_with("journal-"));
        if names.iter().filter(|name| name.ends_with(".seg")).count() == 3 {
            return Written { disk: history.under.files.copy(), history, names };
        }
    }
}

/// Damages the journal files as `data` describes, and opens the store. If opening fails, the store must be salvageable.
///
/// # Panics
///
/// If the store opens with anything other than a prefix of the committed data.
pub fn journal(data: &[u8]) {
    let Some((&mode, changes)) = data.split_first() else { return };
    WRITTEN.with(|written| {
        let Written { history, disk, names } = written.get_or_init(write);
        let disk = disk.copy();
        disk.set_recording(false);
        change(&disk, names, changes).expect("the files can be written");
        let mut options = history.under.options.clone();
        options.verify_at_open = mode & 1 == 0;
        let all = history.images.last().expect("the first image");
        // Open a copy, because opening may write.
        match read_image(&disk.copy(), &options, &history.under.clock) {
            Ok(image) if changes.is_empty() => assert_eq!(&image, all),
            Ok(image) if options.verify_at_open => assert_eq!(history.check_image(&image, 0), Ok(())),
            // Without verification at open, damage in a sealed segment is only detected when it is read.
            Ok(image) => assert!(image.log.iter().all(|entry| all.log.get_key_value(entry.0) == Some(entry))),
            Err(StoreError::Corrupt { .. } | StoreError::Format { .. } | StoreError::State { .. })
                if !changes.is_empty() =>
            {
                let copy = FaultFiles::new(64 << 20);
                let (from, to): (Arc<dyn Files>, Arc<dyn Files>) = (Arc::new(disk), Arc::new(copy.clone()));
                let report = salvage(&from, &to, 99).expect("damage does not make a salvage fail");
                let image = read_image(&copy, &options, &history.under.clock)
                    .unwrap_or_else(|error| panic!("{error}; {report:?}"));
                assert!(image.log.iter().all(|entry| all.log.get_key_value(entry.0) == Some(entry)));
            }
            Err(error) => panic!("{error}"),
        }
    });
}

/// Applies the changes in `data`. Each starts with three bytes: the file and the kind of change, then the offset.
fn change(disk: &FaultFiles, names: &[String], mut data: &[u8]) -> io::Result<()> {
    while let Some((&[selector, low, high], rest)) = data.split_first_chunk::<3>() {
        data = rest;
        let name = &names[usize::from(selector >> 3) % names.len()];
        let Ok(file) = disk.open(name) else { continue };
        let (at, len) = (u64::from(u16::from_le_bytes([low, high])), file.len()?);
        match selector & 7 {
            0 => file.set_len(at.min(len))?,
            1 => disk.remove(name)?,
            // Copy a sector to another offset, like a misdirected write.
            2 => {
                let mut sector = [0; 512];
                let (from, to) = (u64::from(low) * 512, u64::from(high) * 512);
                if from.max(to) + 512 <= len {
                    file.read_at(&mut sector, from)?;
                    file.write_at(&sector, to)?;
                }
            }
            // Overwrite with the next input bytes.
            3 => {
                let (bytes, rest) = data.split_at(data.len().min(64));
                data = rest;
                file.write_at(bytes, at.min(len))?;
            }
            bit => {
                if at < len {
                    disk.flip(name, at, bit)?;
                }
            }
        }
    }
    Ok(())
}
