//! A trie of topic filters, for finding all subscriptions that match a topic.

use std::collections::HashMap;
use std::num::NonZero;

use crate::tenant::is_hidden_from_first_wildcard;

/// A map from topic filters to values that finds the filters matching a topic without scanning the others.
///
/// Filters must be valid and have no share group (see [`crate::topic::TopicFilter`]). A filter can have tens of
/// thousands of levels, so the nodes are stored in one vector and no operation recurses, including drop.
#[derive(Debug, Clone)]
pub struct TopicTrie<T> {
    /// All nodes, with the root at [`ROOT_INDEX`].
    nodes: Vec<TrieNode<T>>,
    /// The indexes of removed nodes, for reuse.
    free: Vec<NodeIndex>,
    len: usize,
    has_tenants: bool,
}

type NodeIndex = u32;

const ROOT_INDEX: NodeIndex = 0;
/// The number of levels in `$tenant/NAME`.
const TENANT_DEPTH: u32 = 2;

/// One level of one or more filters. The layout is optimized for the common case of one child and no value.
#[derive(Debug, Clone)]
struct TrieNode<T> {
    /// The parent node. The root is its own parent.
    parent: NodeIndex,
    children: LiteralChildren,
    /// The child for a `+` level. Its index is never 0, because that is the root.
    plus: Option<NonZero<NodeIndex>>,
    /// The value of the filter that ends at this level.
    value: Option<Box<T>>,
    /// The value of the filter that continues with `#` after this level.
    hash_value: Option<Box<T>>,
}

impl<T> TrieNode<T> {
    fn new(parent: NodeIndex) -> Self {
        TrieNode { parent, children: LiteralChildren::None, plus: None, value: None, hash_value: None }
    }

    fn is_unused(&self) -> bool {
        matches!(self.children, LiteralChildren::None)
            && self.plus.is_none()
            && self.value.is_none()
            && self.hash_value.is_none()
    }

    fn plus(&self) -> Option<NodeIndex> {
        self.plus.map(NonZero::get)
    }

    /// Returns the child for a literal or `+` level of a filter. `#` has no child.
    fn child(&self, level: &str) -> Option<NodeIndex> {
        if level == "+" { self.plus() } else { self.children.get(level) }
    }
}

/// The children of a node for levels without a wildcard.
#[derive(Debug, Clone)]
enum LiteralChildren {
    None,
    One(Box<str>, NodeIndex),
    #[expect(clippy::box_collection, reason = "keeps the common cases small")]
    Many(Box<HashMap<Box<str>, NodeIndex>>),
}

impl LiteralChildren {
    fn get(&self, level: &str) -> Option<NodeIndex> {
        match self {
            LiteralChildren::None => None,
            LiteralChildren::One(only, child) => (**only == *level).then_some(*child),
            LiteralChildren::Many(children) => children.get(level).copied(),
        }
    }

    /// Adds a child. `level` must not be present.
    fn insert(&mut self, level: &str, child: NodeIndex) {
        match self {
            LiteralChildren::None => *self = LiteralChildren::One(level.into(), child),
            LiteralChildren::One(first, first_child) => {
                let both = [(std::mem::take(first), *first_child), (level.into(), child)];
                *self = LiteralChildren::Many(Box::new(both.into()));
            }
            LiteralChildren::Many(children) => drop(children.insert(level.into(), child)),
        }
    }

    /// Removes a child. `level` must be present.
    fn remove(&mut self, level: &str) {
        match self {
            LiteralChildren::Many(children) if children.len() > 1 => drop(children.remove(level)),
            LiteralChildren::None | LiteralChildren::One(..) | LiteralChildren::Many(_) => {
                *self = LiteralChildren::None
            }
        }
    }
}

/// A filter, split into the levels that lead to its node and whether it ends with `#`.
struct FilterPath<'a> {
    /// The levels before a final `#`. `None` stands for the root, whose only filter is `#`.
    levels: Option<&'a str>,
    ends_with_hash: bool,
}

impl<'a> FilterPath<'a> {
    fn new(filter: &'a str) -> Self {
        if filter == "#" {
            return FilterPath { levels: None, ends_with_hash: true };
        }
        match filter.strip_suffix("/#") {
            Some(levels) => FilterPath { levels: Some(levels), ends_with_hash: true },
            None => FilterPath { levels: Some(filter), ends_with_hash: false },
        }
    }

    fn levels(&self) -> impl DoubleEndedIterator<Item = &'a str> + use<'a> {
        self.levels.into_iter().flat_map(|levels| levels.split('/'))
    }
}

impl<T> Default for TopicTrie<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> TopicTrie<T> {
    pub fn new() -> Self {
        TopicTrie { nodes: vec![TrieNode::new(ROOT_INDEX)], free: Vec::new(), len: 0, has_tenants: false }
    }

    /// Makes filters match as in [`crate::tenant::matches`].
    pub fn set_has_tenants(&mut self, has_tenants: bool) {
        self.has_tenants = has_tenants;
    }

    /// Returns the number of filters.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, filter: &str) -> Option<&T> {
        let path = FilterPath::new(filter);
        let node = self.node(self.find(&path)?);
        if path.ends_with_hash { node.hash_value.as_deref() } else { node.value.as_deref() }
    }

    pub fn get_mut(&mut self, filter: &str) -> Option<&mut T> {
        let path = FilterPath::new(filter);
        let index = self.find(&path)?;
        self.slot(index, path.ends_with_hash).as_deref_mut()
    }

    /// Returns the value of `filter`, and first inserts the result of `value` if there is none.
    pub fn get_or_insert_with(&mut self, filter: &str, value: impl FnOnce() -> T) -> &mut T {
        let path = FilterPath::new(filter);
        let index = path.levels().fold(ROOT_INDEX, |index, level| self.child_or_insert(index, level));
        if self.slot(index, path.ends_with_hash).is_none() {
            self.len += 1;
        }
        self.slot(index, path.ends_with_hash).get_or_insert_with(|| Box::new(value()))
    }

    /// Removes a filter and the nodes that only it used, and returns its value.
    pub fn remove(&mut self, filter: &str) -> Option<T> {
        let path = FilterPath::new(filter);
        let mut index = self.find(&path)?;
        let value = self.slot(index, path.ends_with_hash).take()?;
        self.len -= 1;
        for level in path.levels().rev() {
            if !self.node(index).is_unused() {
                break;
            }
            index = self.remove_child(index, level);
        }
        Some(*value)
    }

    /// Calls `visit` with the value of each filter that matches `topic`, in no particular order. It does not allocate.
    pub fn for_each_match<'a>(&'a self, topic: &str, visit: impl FnMut(&'a T)) {
        self.visit_matches(topic, visit);
    }

    /// Like [`Self::for_each_match`], and returns which levels of the topic have decided the result.
    pub fn visit_matches<'a>(&'a self, topic: &str, mut visit: impl FnMut(&'a T)) -> DecidingLevels {
        let mut walk = MatchWalker {
            trie: self,
            topic,
            index: ROOT_INDEX,
            depth: 0,
            next_level_offset: 0,
            skipped_children: 0,
            is_hidden_in_tenant: self.has_tenants && is_hidden_from_first_wildcard(topic),
            deciding: DecidingLevels { read: 0, compared: 0 },
        };
        loop {
            walk.visit_here(&mut visit);
            if !walk.descend() && !walk.backtrack() {
                return walk.deciding;
            }
        }
    }

    fn node(&self, index: NodeIndex) -> &TrieNode<T> {
        &self.nodes[index as usize]
    }

    fn node_mut(&mut self, index: NodeIndex) -> &mut TrieNode<T> {
        &mut self.nodes[index as usize]
    }

    fn slot(&mut self, index: NodeIndex, ends_with_hash: bool) -> &mut Option<Box<T>> {
        let node = self.node_mut(index);
        if ends_with_hash { &mut node.hash_value } else { &mut node.value }
    }

    fn find(&self, path: &FilterPath<'_>) -> Option<NodeIndex> {
        path.levels().try_fold(ROOT_INDEX, |index, level| self.node(index).child(level))
    }

    fn child_or_insert(&mut self, index: NodeIndex, level: &str) -> NodeIndex {
        if let Some(child) = self.node(index).child(level) {
            return child;
        }
        let child = match self.free.pop() {
            Some(free) => {
                *self.node_mut(free) = TrieNode::new(index);
                free
            }
            None => {
                self.nodes.push(TrieNode::new(index));
                // Overflowing this would take 200 GB of nodes.
                (self.nodes.len() - 1) as NodeIndex
            }
        };
        if level == "+" {
            self.node_mut(index).plus = NonZero::new(child);
        } else {
            self.node_mut(index).children.insert(level, child);
        }
        child
    }

    /// Removes the unused node at `index`, which is its parent's child for `level`. Returns the parent.
    fn remove_child(&mut self, index: NodeIndex, level: &str) -> NodeIndex {
        let parent = self.node(index).parent;
        if level == "+" {
            self.node_mut(parent).plus = None;
        } else {
            self.node_mut(parent).children.remove(level);
        }
        self.free.push(index);
        parent
    }
}

/// The levels of a topic that have decided which filters match it. Comparing them is cheaper than matching another topic.
#[derive(Debug, Clone, Copy)]
pub struct DecidingLevels {
    /// The number of levels that were read.
    read: u32,
    /// One bit for each of the first 64 levels, set if its text has mattered. That of later levels always counts.
    compared: u64,
}

impl DecidingLevels {
    /// Returns `true` only if `other` matches the same filters as `matched`, the topic that these levels belong to.
    pub fn apply_to(self, matched: &str, other: &str) -> bool {
        if matched == other {
            return true;
        }
        let is_separator = |byte: &u8| *byte == b'/';
        let mut matched_levels = matched.as_bytes().split(is_separator);
        let mut other_levels = other.as_bytes().split(is_separator);
        let is_alike = |level: u32| {
            let is_ignored = self.compared.checked_shr(level).is_some_and(|bits| bits & 1 == 0);
            matched_levels.next().zip(other_levels.next()).is_some_and(|(first, second)| is_ignored || first == second)
        };
        matched.starts_with('$') == other.starts_with('$')
            && is_hidden_from_first_wildcard(matched) == is_hidden_from_first_wildcard(other)
            && (0..self.read).all(is_alike)
            && matched_levels.next().is_some() == other_levels.next().is_some()
    }
}

/// A depth-first search for matching filters that needs no stack. It backtracks through parent links, reading the topic
/// backwards. At each node it tries the literal child first, and then `+`.
struct MatchWalker<'a, 'b, T> {
    trie: &'a TopicTrie<T>,
    topic: &'b str,
    index: NodeIndex,
    /// The number of levels above the current node's children.
    depth: u32,
    /// The offset in `topic` of the level below the current node, or `topic.len() + 1` if there is none.
    next_level_offset: usize,
    /// The number of ancestors whose `+` child has yet to be visited.
    skipped_children: usize,
    is_hidden_in_tenant: bool,
    deciding: DecidingLevels,
}

impl<'a, T> MatchWalker<'a, '_, T> {
    fn visit_here(&self, visit: &mut impl FnMut(&'a T)) {
        let node = self.trie.node(self.index);
        if let Some(value) = node.hash_value.as_ref().filter(|_| self.wildcards_match(self.depth)) {
            visit(value);
        }
        if let Some(value) = node.value.as_ref().filter(|_| self.next_level_offset > self.topic.len()) {
            visit(value);
        }
    }

    /// Returns `false` at the first level of a topic that starts with `$`, which wildcards do not match [MQTT-4.7.2-1].
    /// `depth` is the number of levels above the wildcard.
    fn wildcards_match(&self, depth: u32) -> bool {
        match depth {
            0 => !self.topic.starts_with('$'),
            TENANT_DEPTH => !self.is_hidden_in_tenant,
            _ => true,
        }
    }

    /// Moves to the first child that matches the next level. Returns `false` if there is none.
    fn descend(&mut self) -> bool {
        let Some(rest) = self.topic.get(self.next_level_offset..) else { return false };
        let node = self.trie.node(self.index);
        let plus = node.plus().filter(|_| self.wildcards_match(self.depth));
        let has_literals = !matches!(node.children, LiteralChildren::None);
        if plus.is_none() && !has_literals {
            return false;
        }
        let level = rest.bytes().position(|byte| byte == b'/').map_or(rest, |end| &rest[..end]);
        self.deciding.read = self.deciding.read.max(self.depth + 1);
        self.deciding.compared |= u64::from(has_literals).checked_shl(self.depth).unwrap_or(0);
        let literal = node.children.get(level);
        self.skipped_children += usize::from(literal.is_some() && plus.is_some());
        match literal.or(plus) {
            Some(child) => {
                self.index = child;
                self.depth += 1;
                self.next_level_offset += level.len() + 1;
                true
            }
            None => false,
        }
    }

    /// Moves up to the nearest ancestor with an unvisited `+` child, and into that child. Returns `false` when the
    /// search is complete.
    fn backtrack(&mut self) -> bool {
        while self.skipped_children > 0 {
            let child = self.index;
            let offset_after_child = self.next_level_offset;
            self.index = self.trie.node(child).parent;
            self.next_level_offset = self.topic[..offset_after_child - 1].rfind('/').map_or(0, |slash| slash + 1);
            let plus =
                self.trie.node(self.index).plus().filter(|&plus| plus != child && self.wildcards_match(self.depth - 1));
            if let Some(plus) = plus {
                self.skipped_children -= 1;
                self.index = plus;
                self.next_level_offset = offset_after_child;
                return true;
            }
            self.depth -= 1;
        }
        false
    }
}
