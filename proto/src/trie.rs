//! Topic filters and what is filed under them, found by topic.

use std::collections::HashMap;
use std::num::NonZero;

/// A map from topic filters to values, which finds all filters that match a topic without looking at the others.
///
/// Filters must be valid, share groups taken off (see [`crate::topic::Filter`]). A filter may have tens of thousands of
/// levels: nodes lie in one vector and nothing here recurses, not even dropping it.
#[derive(Debug, Clone)]
pub struct TopicTrie<T> {
    /// The root is [`ROOT_INDEX`]; a removed node's place is used again.
    nodes: Vec<TrieNode<T>>,
    free: Vec<NodeIndex>,
    len: usize,
}

type NodeIndex = u32;

const ROOT_INDEX: NodeIndex = 0;

/// One level of some filters. Most nodes have one child and no value, and are kept small for that.
#[derive(Debug, Clone)]
struct TrieNode<T> {
    /// The root's is itself.
    parent: NodeIndex,
    children: LiteralChildren,
    /// The child for a `+` level. The root is nobody's child.
    plus: Option<NonZero<NodeIndex>>,
    /// What the filter that ends with this level leads to.
    value: Option<Box<T>>,
    /// What the filter with one more level, `#`, leads to.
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

    /// The child for one level of a filter.
    fn child(&self, level: &str) -> Option<NodeIndex> {
        if level == "+" { self.plus() } else { self.children.get(level) }
    }
}

/// The children of a node, by their literal levels.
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

    /// The level must be new.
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

    /// The level must exist.
    fn remove(&mut self, level: &str) {
        match self {
            LiteralChildren::Many(children) if children.len() > 1 => drop(children.remove(level)),
            LiteralChildren::None | LiteralChildren::One(..) | LiteralChildren::Many(_) => *self = LiteralChildren::None,
        }
    }
}

/// A filter as the path to its node and which of the node's two values it means.
struct FilterPath<'a> {
    /// `None` is the root itself, where only `#` is filed.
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
        TopicTrie { nodes: vec![TrieNode::new(ROOT_INDEX)], free: Vec::new(), len: 0 }
    }

    /// Filters with a value.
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

    /// The value of `filter`, made by `value` if there is none.
    pub fn get_or_insert_with(&mut self, filter: &str, value: impl FnOnce() -> T) -> &mut T {
        let path = FilterPath::new(filter);
        let index = path.levels().fold(ROOT_INDEX, |index, level| self.child_or_insert(index, level));
        if self.slot(index, path.ends_with_hash).is_none() {
            self.len += 1;
        }
        self.slot(index, path.ends_with_hash).get_or_insert_with(|| Box::new(value()))
    }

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

    /// Calls `visit` with the value of each filter that matches `topic`, in no particular order. Allocates nothing.
    pub fn for_each_match<'a>(&'a self, topic: &str, mut visit: impl FnMut(&'a T)) {
        let mut walk = MatchWalker { trie: self, topic, index: ROOT_INDEX, next_level_offset: 0 };
        loop {
            walk.visit_here(&mut visit);
            if !walk.descend() && !walk.backtrack() {
                return;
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

    /// Takes the unused node `at`, which its parent knows as `level`, out; returns the parent.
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

/// A depth-first search that keeps no stack: each node knows its parent, and the topic is read backwards on the way
/// up. At each node the literal child is tried first, then `+`.
struct MatchWalker<'a, 'b, T> {
    trie: &'a TopicTrie<T>,
    topic: &'b str,
    index: NodeIndex,
    /// Where the level below `at` begins in `topic`; `topic.len() + 1` when there is none.
    next_level_offset: usize,
}

impl<'a, T> MatchWalker<'a, '_, T> {
    fn visit_here(&self, visit: &mut impl FnMut(&'a T)) {
        let node = self.trie.node(self.index);
        if let Some(value) = node.hash_value.as_ref().filter(|_| self.wildcards_match()) {
            visit(value);
        }
        if let Some(value) = node.value.as_ref().filter(|_| self.next_level_offset > self.topic.len()) {
            visit(value);
        }
    }

    /// [MQTT-4.7.2-1]
    fn wildcards_match(&self) -> bool {
        self.index != ROOT_INDEX || !self.topic.starts_with('$')
    }

    /// Goes to the first child that matches the next level, if there is one.
    fn descend(&mut self) -> bool {
        let Some(rest) = self.topic.get(self.next_level_offset..) else { return false };
        let level = rest.find('/').map_or(rest, |end| &rest[..end]);
        let node = self.trie.node(self.index);
        let plus = node.plus().filter(|_| self.wildcards_match());
        match node.children.get(level).or(plus) {
            Some(child) => {
                self.index = child;
                self.next_level_offset += level.len() + 1;
                true
            }
            None => false,
        }
    }

    /// Goes up until a `+` beside the way is left, and into it.
    fn backtrack(&mut self) -> bool {
        while self.index != ROOT_INDEX {
            let child = self.index;
            let behind_child = self.next_level_offset;
            self.index = self.trie.node(child).parent;
            self.next_level_offset = self.topic[..behind_child - 1].rfind('/').map_or(0, |slash| slash + 1);
            let plus = self.trie.node(self.index).plus().filter(|&plus| plus != child && self.wildcards_match());
            if let Some(plus) = plus {
                self.index = plus;
                self.next_level_offset = behind_child;
                return true;
            }
        }
        false
    }
}
