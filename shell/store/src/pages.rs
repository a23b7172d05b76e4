//! Reads the pages of the checkpoint file without redb, and verifies their checksums.
//!
//! redb trusts a cleanly committed file. A damaged page can make it panic, skip entries or serve an outdated page, and it
//! cannot read past one. This reader follows format 3 as redb's `docs/design.md` describes it: each page's checksum is stored
//! in its parent, and that of a root in the commit slot.
//!
//! The file's header has two commit slots, of which a flag marks one as primary. A slot points to a B-tree that lists
//! the tables, and each table is another B-tree of branch and leaf pages. Startup uses `verify` to check and read them. A
//! salvage uses `Pages::repairing`, which also repairs a page by flipping each bit in turn until the checksum matches.

use super::files::File;
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u8 = 3;
const PAGE: u64 = 4096;
const FLAGS_AT: usize = 9;
const PRIMARY_SLOT: u8 = 1;
const TWO_PHASE: u8 = 4;
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;
const SLOT_CHECKSUM_AT: usize = 112;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// Bytes that one salvage may hash in search of flipped bits.
const REPAIR_BUDGET: u64 = 16 << 30;
/// A file of more bytes is worth a second thread.
const LARGE_FILE: u64 = 16 << 20;

/// A page's number and the checksum that it must have.
#[derive(Clone, Copy)]
struct Pointer {
    page: u64,
    checksum: u128,
}

/// A B-tree. A width is the fixed size of its keys or values in bytes, or `None` if the size varies.
#[derive(Clone, Copy, Default)]
pub(super) struct Tree {
    root: Option<Pointer>,
    key_width: Option<usize>,
    value_width: Option<usize>,
    pub entries: u64,
}

/// One of the file's two commits.
#[derive(Clone, Copy)]
struct Slot {
    format: u8,
    transaction: u64,
    tables: Tree,
    system_tables: Tree,
}

/// A key and its value.
pub(super) type Entry<'a> = (&'a [u8], &'a [u8]);

/// The entries of a leaf page, by whether the page matches its checksum.
pub(super) enum Leaf<'a> {
    Intact(Vec<Entry<'a>>),
    /// `None` stands for any number of entries that cannot be located.
    Damaged(Vec<Option<Entry<'a>>>),
}

/// The part of a leaf in which a flipped bit is corrected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    /// Only the offsets and keys. The search is quadratic, and values can be megabytes.
    Keys,
    All,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PageError {
    #[error("the file is empty")]
    Empty,
    #[error("the header is damaged")]
    Header,
    #[error("the page at byte {0} is damaged")]
    Damaged(u64),
    #[error("the file is truncated: it ends before the page at byte {0}")]
    Truncated(u64),
}

/// A reader of one checkpoint file.
pub(super) struct Pages<'a> {
    file: &'a dyn File,
    len: u64,
    header: [u8; SLOTS_AT + 2 * SLOT_BYTES],
    /// Bytes that may still be hashed in search of flipped bits; 0 disables repair.
    budget: u64,
    /// The offsets of the pages that did not match their checksums and could not be repaired.
    damaged: BTreeSet<u64>,
    repaired: BTreeSet<u64>,
}

fn bytes_at<const N: usize>(raw: &[u8], at: usize) -> Option<[u8; N]> {
    raw.get(at..)?.first_chunk().copied()
}

fn u32_at(raw: &[u8], at: usize) -> Option<usize> {
    bytes_at(raw, at).map(|bytes| u32::from_le_bytes(bytes) as usize)
}

fn u64_at(raw: &[u8], at: usize) -> Option<u64> {
    bytes_at(raw, at).map(u64::from_le_bytes)
}

fn pointer_at(raw: &[u8], page: usize, checksum: usize) -> Option<Pointer> {
    Some(Pointer { page: u64_at(raw, page)?, checksum: u128::from_le_bytes(bytes_at(raw, checksum)?) })
}

fn hash(raw: &[u8]) -> u128 {
    twox_hash::XxHash3_128::oneshot(raw)
}

impl Tree {
    /// Reads the root of a list of tables from offset `at` of a commit slot, if the flag at offset `present` is set.
    fn of_tables(slot: &[u8], present: usize, at: usize) -> Tree {
        match pointer_at(slot, at, at + 8) {
            Some(root) if slot[present] != 0 => Tree { root: Some(root), ..Tree::default() },
            Some(_) | None => Tree::default(),
        }
    }

    /// Decodes a table's definition, which is its value in the list of tables.
    fn of_definition(raw: &[u8]) -> Option<Tree> {
        let present = |at: usize| raw.get(at).is_some_and(|flag| *flag != 0);
        Some(Tree {
            entries: u64_at(raw, 1)?,
            root: if present(9) { pointer_at(raw, 10, 18) } else { None },
            key_width: if present(42) { u32_at(raw, 43) } else { None },
            value_width: if present(47) { u32_at(raw, 48) } else { None },
        })
    }
}

/// The layout of a page, which may be damaged. After its header, a leaf has the end offsets of its keys, those of its
/// values, the keys and the values. A branch has its children's checksums and page numbers, the keys' end offsets and
/// the keys. Offsets are omitted for a fixed width.
struct Page<'a>(&'a [u8], &'a Tree);

impl<'a> Page<'a> {
    fn is_branch(&self) -> bool {
        self.0[0] == BRANCH
    }

    fn keys(&self) -> usize {
        usize::from(u16::from_le_bytes([self.0[2], self.0[3]]))
    }

    fn key_ends_at(&self) -> usize {
        if self.is_branch() { 8 + 24 * (self.keys() + 1) } else { 4 }
    }

    fn value_ends_at(&self) -> usize {
        self.key_ends_at() + if self.1.key_width.is_none() { 4 * self.keys() } else { 0 }
    }

    fn keys_at(&self) -> usize {
        self.value_ends_at()
            + if self.is_branch() || self.1.value_width.is_some() { 0 } else { 4 * self.keys() }
    }

    /// Where the first `count` keys end.
    fn keys_end(&self, count: usize) -> Option<usize> {
        match (count, self.1.key_width) {
            (0, _) => Some(self.keys_at()),
            (_, Some(width)) => Some(self.keys_at() + width * count),
            (_, None) => u32_at(self.0, self.key_ends_at() + 4 * (count - 1)),
        }
    }

    /// Where the first `count` values end.
    fn values_end(&self, count: usize) -> Option<usize> {
        match (count, self.1.value_width) {
            (0, _) => self.keys_end(self.keys()),
            (_, Some(width)) => Some(self.keys_end(self.keys())? + width * count),
            (_, None) => u32_at(self.0, self.value_ends_at() + 4 * (count - 1)),
        }
    }

    /// The bytes that the checksum covers.
    fn used(&self) -> Option<&'a [u8]> {
        let end = match self.0[0] {
            BRANCH => self.keys_end(self.keys()),
            LEAF => self.values_end(self.keys()),
            _ => None,
        };
        self.0.get(..end?)
    }

    fn entry(&self, n: usize) -> Option<Entry<'a>> {
        let key = self.0.get(self.keys_end(n)?..self.keys_end(n + 1)?)?;
        Some((key, self.0.get(self.values_end(n)?..self.values_end(n + 1)?)?))
    }

    fn child(&self, n: usize) -> Option<Pointer> {
        pointer_at(self.0, 8 + 16 * (self.keys() + 1) + 8 * n, 8 + 16 * n)
    }
}

/// Finds the bit among the first `len` bytes whose flipping makes `raw` valid, and flips it.
fn correct_bit(raw: &mut [u8], len: usize, mut is_valid: impl FnMut(&[u8]) -> bool) -> bool {
    (0..8 * len.min(raw.len())).any(|bit| {
        raw[bit / 8] ^= 1 << (bit % 8);
        let found = is_valid(raw);
        if !found {
            raw[bit / 8] ^= 1 << (bit % 8);
        }
        found
    })
}

/// Receives a key and its value.
pub(super) type EachEntry<'a> = &'a mut (dyn FnMut(&[u8], &[u8]) + Send);

/// Receives the entries of the table with a name, in order.
pub(super) struct TableReader<'a> {
    pub name: &'a str,
    pub each: EachEntry<'a>,
}

/// Verifies every page of the commit that redb will use, and passes two of its tables to `readers` on the way. Returns false if
/// it has read nothing, because only redb can tell which commit that is.
pub(super) fn verify(file: &dyn File, readers: [TableReader<'_>; 2]) -> Result<bool, PageError> {
    let mut pages = Pages::new(file, 0);
    if pages.len == 0 {
        return Err(PageError::Empty);
    }
    // If the last commit was not two-phase, its slot may be partly written. redb verifies that case itself.
    if pages.header[FLAGS_AT] & TWO_PHASE == 0 {
        return Ok(false);
    }
    let slot = pages.slot(true).ok_or(PageError::Header)?;
    if slot.format != FORMAT {
        return Ok(false);
    }
    // This reader requires 4 KiB pages, and regions without header pages.
    if (u32_at(&pages.header, 12), u32_at(&pages.header, 16)) != (Some(PAGE as usize), Some(0)) {
        return Err(PageError::Header);
    }
    let mut tables = pages.tables(&slot.tables).unwrap_or_default();
    let [first, second] = readers.map(|reader| {
        let tree = tables.remove(reader.name.as_bytes()).unwrap_or_default();
        move || {
            let mut pages = Pages::new(file, 0);
            pages.walk(&tree, Repair::All, &mut |leaf| {
                if let Leaf::Intact(entries) = leaf {
                    entries.into_iter().for_each(|(key, value)| (reader.each)(key, value));
                }
            });
            pages.damaged
        }
    });
    let (first, second) = super::parallel::both(pages.len > LARGE_FILE, first, second);
    pages.damaged.extend(first.into_iter().chain(second));
    for tree in
        tables.into_values().chain(pages.tables(&slot.system_tables).unwrap_or_default().into_values())
    {
        pages.walk(&tree, Repair::All, &mut |_| {});
    }
    match pages.damaged.first().copied() {
        Some(offset) if offset >= pages.len => Err(PageError::Truncated(offset)),
        Some(offset) => Err(PageError::Damaged(offset)),
        None => Ok(true),
    }
}

impl<'a> Pages<'a> {
    fn new(file: &'a dyn File, budget: u64) -> Pages<'a> {
        let mut header = [0; SLOTS_AT + 2 * SLOT_BYTES];
        if file.read_at(&mut header, 0).is_err() {
            header.fill(0);
        }
        let len = file.len().unwrap_or(0);
        Pages { file, len, header, budget, damaged: BTreeSet::new(), repaired: BTreeSet::new() }
    }

    /// A reader that corrects single flipped bits.
    pub fn repairing(file: &'a dyn File) -> Pages<'a> {
        Pages::new(file, REPAIR_BUDGET)
    }

    /// Offsets of the pages that did not match their checksums.
    pub const fn damaged(&self) -> &BTreeSet<u64> {
        &self.damaged
    }

    /// Offsets of the pages that matched after a correction.
    pub const fn repaired(&self) -> &BTreeSet<u64> {
        &self.repaired
    }

    /// Decodes the primary or the other commit slot. Returns `None` if it is damaged and cannot be repaired.
    fn slot(&mut self, primary: bool) -> Option<Slot> {
        let second = (self.header[FLAGS_AT] & PRIMARY_SLOT != 0) == primary;
        let mut raw: [u8; SLOT_BYTES] = bytes_at(&self.header, SLOTS_AT + usize::from(second) * SLOT_BYTES)?;
        let is_valid = |raw: &[u8]| hash(&raw[..SLOT_CHECKSUM_AT]).to_le_bytes() == raw[SLOT_CHECKSUM_AT..];
        if !is_valid(&raw) {
            if self.budget == 0 || !correct_bit(&mut raw, SLOT_BYTES, is_valid) {
                return None;
            }
            self.repaired.insert(0);
        }
        let tables = Tree::of_tables(&raw, 1, 8);
        let system_tables = Tree::of_tables(&raw, 2, 40);
        Some(Slot { format: raw[0], transaction: u64_at(&raw, 104)?, tables, system_tables })
    }

    /// Reads all tables of a commit, and returns the lowest offset of a damaged page.
    fn first_damage(&mut self, slot: &Slot) -> Option<u64> {
        for tables in [&slot.tables, &slot.system_tables] {
            for tree in self.tables(tables).into_iter().flat_map(BTreeMap::into_values) {
                self.walk(&tree, Repair::All, &mut |_| {});
            }
        }
        self.damaged.first().copied()
    }

    fn tables(&mut self, tree: &Tree) -> Option<BTreeMap<Vec<u8>, Tree>> {
        let tables = self.read_whole(tree)?.into_iter();
        tables.map(|(name, definition)| Some((name, Tree::of_definition(&definition)?))).collect()
    }

    /// The tables of the newest commit whose list of tables is readable.
    pub fn newest_tables(&mut self) -> Option<BTreeMap<Vec<u8>, Tree>> {
        let mut slots = [true, false].map(|primary| self.slot(primary).filter(|slot| slot.format == FORMAT));
        if let [Some(primary), Some(other)] = &slots {
            // The flags have no checksum, and a crash can leave an unfinished commit in either slot.
            let is_intact = |slot| Pages::new(self.file, 0).first_damage(slot).is_none();
            let torn = self.header[FLAGS_AT] & TWO_PHASE == 0 && !is_intact(primary);
            if (torn || other.transaction > primary.transaction) && is_intact(other) {
                slots.reverse();
            }
        }
        slots.iter().flatten().find_map(|slot| self.tables(&slot.tables))
    }

    /// All entries of a small tree, or `None` if any is damaged.
    pub fn read_whole(&mut self, tree: &Tree) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut all = Vec::new();
        let mut intact = true;
        self.walk(tree, Repair::All, &mut |leaf| match leaf {
            Leaf::Intact(entries) => all.extend(entries.iter().map(|entry| (entry.0.into(), entry.1.into()))),
            Leaf::Damaged(_) => intact = false,
        });
        intact.then_some(all)
    }

    /// Passes the leaves to `each`, in key order.
    pub fn walk(&mut self, tree: &Tree, repair: Repair, each: &mut dyn FnMut(Leaf<'_>)) {
        // Only verified branches are followed, so there are no cycles.
        let mut stack = Vec::from_iter(tree.root);
        while let Some(pointer) = stack.pop() {
            let (offset, mut raw) = self.read(pointer.page);
            let intact = self.check(offset, &mut raw, tree, pointer.checksum, repair);
            let page = Page(&raw, tree);
            let entries = (0..page.keys()).map(|n| page.entry(n));
            match (intact, raw[0]) {
                (true, BRANCH) => stack.extend((0..=page.keys()).rev().filter_map(|n| page.child(n))),
                (true, _) => each(Leaf::Intact(entries.flatten().collect())),
                (false, LEAF) if page.keys() > 0 => each(Leaf::Damaged(entries.collect())),
                (false, _) => each(Leaf::Damaged(vec![None])),
            }
        }
    }

    /// A page's offset and bytes. Those that cannot be read are zero.
    fn read(&self, number: u64) -> (u64, Vec<u8>) {
        const MASK: u64 = 0xF_FFFF;
        let order = number >> 59;
        let region = number >> 20 & MASK;
        let region_pages = u32_at(&self.header, 20).unwrap_or(0) as u64;
        let offset = PAGE * (1 + region * region_pages + ((number & MASK >> order) << order));
        let present = self.len.saturating_sub(offset).min(PAGE << order) as usize;
        let mut raw = vec![0; present.max(PAGE as usize)];
        if self.file.read_at(&mut raw[..present], offset).is_err() {
            raw.fill(0);
        }
        (offset, raw)
    }

    /// Returns whether a page matches its checksum, after repairing one flipped bit if the budget allows.
    fn check(&mut self, offset: u64, raw: &mut [u8], tree: &Tree, checksum: u128, repair: Repair) -> bool {
        let is_valid = |raw: &[u8]| Page(raw, tree).used().is_some_and(|used| hash(used) == checksum);
        if is_valid(raw) {
            return true;
        }
        // Search up to the furthest of three bounds: the end of the offsets, of the keys and of the values. Each is
        // computed from bytes before the previous one, so a flipped bit that falsifies a bound lies within an earlier
        // bound.
        let page = Page(raw, tree);
        let values_end = if repair == Repair::All { page.used().map_or(0, <[u8]>::len) } else { 0 };
        let len = page.keys_at().max(page.keys_end(page.keys()).unwrap_or(0)).max(values_end).min(raw.len());
        let cost = 8 * len as u64 * raw.len() as u64;
        let affordable = cost <= self.budget;
        self.budget -= if affordable { cost } else { 0 };
        let repaired = affordable && correct_bit(raw, len, is_valid);
        if repaired { &mut self.repaired } else { &mut self.damaged }.insert(offset);
        repaired
    }
}
