//! The wildcard filters of an index, as a trie of levels. Nodes are in one arena, and literal edges in one
//! hash table keyed by (parent, level). `+` and `#` have their own fields. A node without literal children
//! takes 16 bytes.
//!
//! Each filter maps to a list number that the caller chooses, which must not be [`NONE`].

use super::hash::KeyedHash;
use super::level::Levels;
use super::slab::Slab;
use crate::field::{Field, Sink, Source};
use crate::planted::{Planted, is_planted};
use crate::split_table::SplitTable;
use smallvec::SmallVec;

/// No node, or no list.
pub(super) const NONE: u32 = u32::MAX;
const ROOT: u32 = 0;

#[derive(Clone, Copy, Debug)]
struct Node {
    /// The child for `+`.
    plus: u32,
    /// The list of the filter that ends here.
    list: u32,
    /// The list of the filter that continues from here with a final `#`.
    hash: u32,
    /// Number of literal children, which are in the edge table.
    literal_children: u32,
}

crate::field::fields! { Node { plus, list, hash, literal_children } }

impl Default for Node {
    fn default() -> Node {
        Node { plus: NONE, list: NONE, hash: NONE, literal_children: 0 }
    }
}

impl Node {
    fn is_unused(&self) -> bool {
        self.plus == NONE && self.list == NONE && self.hash == NONE && self.literal_children == 0
    }
}

#[derive(Clone, Copy, Debug)]
struct Edge {
    parent: u32,
    level: u32,
    child: u32,
}

crate::field::fields! { Edge { parent, level, child } }

/// How a node was reached from its parent.
#[derive(Clone, Copy, Debug)]
enum Step {
    Plus,
    Literal(u32),
}

/// The nodes of a filter's path below the root, each with its parent and the step that leads to it.
type Path = SmallVec<(u32, Step, u32), 16>;

#[derive(Clone, Debug)]
pub(super) struct Trie {
    nodes: Slab<Node>,
    edges: SplitTable<Edge>,
    levels: Levels,
}

/// The levels of a filter before a final `#`, and whether there is one.
fn split_hash(filter: &[u8]) -> (Option<&[u8]>, bool) {
    match filter {
        b"#" => (None, true),
        _ => match filter.strip_suffix(b"/#") {
            Some(parent) => (Some(parent), true),
            None => (Some(filter), false),
        },
    }
}

fn levels_of(path: Option<&[u8]>) -> impl Iterator<Item = &[u8]> {
    path.into_iter().flat_map(|p| p.split(|&b| b == b'/'))
}

impl Trie {
    pub(super) const fn new() -> Trie {
        Trie { nodes: Slab::new(), edges: SplitTable::new(), levels: Levels::new() }
    }

    /// Encodes the trie for a snapshot.
    pub(super) fn put(&self, out: &mut Sink) {
        let Trie { nodes, edges, levels } = self;
        nodes.put(out);
        levels.put(out);
        edges.len().put(out);
        edges.iter().for_each(|edge| edge.put(out));
    }

    /// The inverse of [`Trie::put`]. `hash` must be the owning index's hash.
    pub(super) fn take(hash: &KeyedHash, from: &mut Source<'_>) -> Option<Trie> {
        let (nodes, levels) = Field::take(from)?;
        let mut edges = SplitTable::new();
        for _ in 0..from.number()? {
            let edge = Edge::take(from)?;
            edges.insert(hash.pair(edge.parent, edge.level), edge, |e| hash.pair(e.parent, e.level));
        }
        Some(Trie { nodes, edges, levels })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.len() == 0
    }

    /// The field that holds the list number of `filter`, creating its path if necessary. It is [`NONE`] for a
    /// new filter, and the caller must then set it.
    pub(super) fn list_number_mut(&mut self, hash: &KeyedHash, filter: &str) -> &mut u32 {
        if self.is_empty() {
            self.nodes.add(Node::default());
        }
        let (parent, multi) = split_hash(filter.as_bytes());
        let mut at = ROOT;
        for level in levels_of(parent) {
            at = if level == b"+" { self.grow_plus(at) } else { self.grow_literal(hash, at, level) };
        }
        let node = self.nodes.get_mut(at);
        if multi { &mut node.hash } else { &mut node.list }
    }

    fn grow_plus(&mut self, at: u32) -> u32 {
        let plus = self.nodes.get(at).plus;
        if plus != NONE {
            return plus;
        }
        let child = self.nodes.add(Node::default());
        self.nodes.get_mut(at).plus = child;
        child
    }

    fn grow_literal(&mut self, hash: &KeyedHash, at: u32, level: &[u8]) -> u32 {
        if let Some(child) = self.levels.find(hash, level).and_then(|id| self.child(hash, at, id)) {
            return child;
        }
        let id = self.levels.acquire(hash, level);
        let child = self.nodes.add(Node::default());
        self.nodes.get_mut(at).literal_children += 1;
        let edge = Edge { parent: at, level: id, child };
        self.edges.insert(hash.pair(at, id), edge, |e| hash.pair(e.parent, e.level));
        child
    }

    fn child(&self, hash: &KeyedHash, parent: u32, level: u32) -> Option<u32> {
        self.edges.find(hash.pair(parent, level), |e| e.parent == parent && e.level == level).map(|e| e.child)
    }

    /// The list of `filter`, if it is in the tree.
    pub(super) fn find(&self, hash: &KeyedHash, filter: &str) -> Option<u32> {
        let (end, multi) = self.walk(hash, filter, None)?;
        let node = self.nodes.get(end);
        let list = if multi { node.hash } else { node.list };
        (list != NONE).then_some(list)
    }

    /// Follows `filter` to its node, recording the steps in `path`.
    fn walk(&self, hash: &KeyedHash, filter: &str, mut path: Option<&mut Path>) -> Option<(u32, bool)> {
        if self.is_empty() {
            return None;
        }
        let (parent, multi) = split_hash(filter.as_bytes());
        let mut at = ROOT;
        for level in levels_of(parent) {
            let (step, child) = if level == b"+" {
                let plus = self.nodes.get(at).plus;
                (Step::Plus, (plus != NONE).then_some(plus)?)
            } else {
                let id = self.levels.find(hash, level)?;
                (Step::Literal(id), self.child(hash, at, id)?)
            };
            if let Some(path) = path.as_deref_mut() {
                path.push((at, step, child));
            }
            at = child;
        }
        Some((at, multi))
    }

    /// Removes `filter`, with every node, edge and level name that only it used.
    pub(super) fn remove(&mut self, hash: &KeyedHash, filter: &str) -> Option<u32> {
        let mut path = Path::new();
        let (end, multi) = self.walk(hash, filter, Some(&mut path))?;
        let node = self.nodes.get_mut(end);
        let list = core::mem::replace(if multi { &mut node.hash } else { &mut node.list }, NONE);
        if list == NONE {
            return None;
        }
        while let Some((parent, step, child)) = path.pop() {
            if !self.nodes.get(child).is_unused() {
                break;
            }
            self.nodes.take(child);
            match step {
                Step::Plus => self.nodes.get_mut(parent).plus = NONE,
                Step::Literal(level) => self.remove_edge(hash, parent, level),
            }
        }
        if self.nodes.get(ROOT).is_unused() {
            self.nodes.take(ROOT);
        }
        Some(list)
    }

    fn remove_edge(&mut self, hash: &KeyedHash, parent: u32, level: u32) {
        self.nodes.get_mut(parent).literal_children -= 1;
        let found = |e: &Edge| e.parent == parent && e.level == level;
        self.edges.remove(hash.pair(parent, level), found, |e| hash.pair(e.parent, e.level));
        self.levels.release(hash, level);
    }

    /// Calls `found` with the list of every filter that matches `topic`, shorter filters first. Returns the
    /// number of nodes visited. A result above `budget` means that it stopped early.
    ///
    /// Walks the topic level by level with the set of nodes reached so far, and allocates only if that set
    /// exceeds 32. The set can be as large as the number of filters that match the levels so far.
    pub(super) fn matches(
        &self,
        hash: &KeyedHash,
        topic: &str,
        budget: u32,
        mut found: impl FnMut(u32),
    ) -> u32 {
        if self.is_empty() {
            return 0;
        }
        let mut visited = 0u32;
        let mut reached: SmallVec<u32, 32> = SmallVec::new();
        let mut next: SmallVec<u32, 32> = SmallVec::new();
        reached.push(ROOT);
        // Neither `#` nor `+` as the first level matches a topic that starts with `$` [MQTT-4.7.2-1].
        let mut wildcards = !super::filter::is_dollar(topic) || is_planted(Planted::WildcardMatchesSys);
        for level in topic.as_bytes().split(|&b| b == b'/') {
            // Checking once per level is enough: a level reaches at most twice as many nodes as the previous
            // one.
            visited = visited.saturating_add(reached.len() as u32);
            if visited > budget {
                return visited;
            }
            // Looked up at most once, and only if some node has a literal child.
            let mut id = None;
            for &at in &reached {
                let node = self.nodes.get(at);
                if wildcards {
                    if node.hash != NONE {
                        found(node.hash);
                    }
                    if node.plus != NONE {
                        next.push(node.plus);
                    }
                }
                if node.literal_children > 0
                    && let Some(id) = *id.get_or_insert_with(|| self.levels.find(hash, level))
                    && let Some(child) = self.child(hash, at, id)
                {
                    next.push(child);
                }
            }
            wildcards = true;
            core::mem::swap(&mut reached, &mut next);
            next.clear();
            if reached.is_empty() {
                return visited;
            }
        }
        visited = visited.saturating_add(reached.len() as u32);
        if visited > budget {
            return visited;
        }
        for &at in &reached {
            let node = self.nodes.get(at);
            for list in [node.list, node.hash] {
                if list != NONE {
                    found(list);
                }
            }
        }
        visited
    }

    /// Number of level names, for leak tests.
    pub(super) fn level_count(&self) -> usize {
        self.levels.len()
    }

    /// Number of nodes, including the root.
    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.nodes.heap_bytes() + self.edges.heap_bytes() + self.levels.heap_bytes()
    }
}
