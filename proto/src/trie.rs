//! Topic filters and what is filed under them, found by topic.

use std::collections::HashMap;
use std::num::NonZero;

/// A map from topic filters to values, which finds all filters that match a topic without looking at the others.
///
/// Filters must be valid, share groups taken off (see [`crate::topic::Filter`]). A filter may have tens of thousands of
/// levels: nodes lie in one vector and nothing here recurses, not even dropping it.
#[derive(Debug, Clone)]
pub struct Trie<T> {
    /// The root is [`ROOT`]; a removed node's place is used again.
    nodes: Vec<Node<T>>,
    free: Vec<NodeIndex>,
    len: usize,
}

type NodeIndex = u32;

const ROOT: NodeIndex = 0;

/// One level of some filters. Most nodes have one child and no value, and are kept small for that.
#[derive(Debug, Clone)]
struct Node<T> {
    /// The root's is itself.
    parent: NodeIndex,
    children: Children,
    /// The child for a `+` level. The root is nobody's child.
    plus: Option<NonZero<NodeIndex>>,
    /// What the filter that ends with this level leads to.
    value: Option<Box<T>>,
    /// What the filter with one more level, `#`, leads to.
    hash_value: Option<Box<T>>,
}

impl<T> Node<T> {
    fn new(parent: NodeIndex) -> Self {
        Node { parent, children: Children::None, plus: None, value: None, hash_value: None }
    }

    fn is_unused(&self) -> bool {
        matches!(self.children, Children::None)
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
enum Children {
    None,
    One(Box<str>, NodeIndex),
    #[expect(clippy::box_collection, reason = "keeps the common cases small")]
    Many(Box<HashMap<Box<str>, NodeIndex>>),
}

impl Children {
    fn get(&self, level: &str) -> Option<NodeIndex> {
        match self {
            Children::None => None,
            Children::One(only, child) => (**only == *level).then_some(*child),
            Children::Many(children) => children.get(level).copied(),
        }
    }

    /// The level must be new.
    fn insert(&mut self, level: &str, child: NodeIndex) {
        match self {
            Children::None => *self = Children::One(level.into(), child),
            Children::One(first, first_child) => {
                let both = [(std::mem::take(first), *first_child), (level.into(), child)];
                *self = Children::Many(Box::new(both.into()));
            }
            Children::Many(children) => drop(children.insert(level.into(), child)),
        }
    }

    /// The level must exist.
    fn remove(&mut self, level: &str) {
        match self {
            Children::Many(children) if children.len() > 1 => drop(children.remove(level)),
            Children::None | Children::One(..) | Children::Many(_) => *self = Children::None,
        }
    }
}

/// A filter as the path to its node and which of the node's two values it means.
struct Path<'a> {
    /// `None` is the root itself, where only `#` is filed.
    levels: Option<&'a str>,
    hash: bool,
}

impl<'a> Path<'a> {
    fn new(filter: &'a str) -> Self {
        if filter == "#" {
            return Path { levels: None, hash: true };
        }
        match filter.strip_suffix("/#") {
            Some(levels) => Path { levels: Some(levels), hash: true },
            None => Path { levels: Some(filter), hash: false },
        }
    }

    fn levels(&self) -> impl DoubleEndedIterator<Item = &'a str> + use<'a> {
        self.levels.into_iter().flat_map(|levels| levels.split('/'))
    }
}

impl<T> Default for Trie<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Trie<T> {
    pub fn new() -> Self {
        Trie { nodes: vec![Node::new(ROOT)], free: Vec::new(), len: 0 }
    }

    /// Filters with a value.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, filter: &str) -> Option<&T> {
        let path = Path::new(filter);
        let node = self.node(self.find(&path)?);
        if path.hash { node.hash_value.as_deref() } else { node.value.as_deref() }
    }

    pub fn get_mut(&mut self, filter: &str) -> Option<&mut T> {
        let path = Path::new(filter);
        let at = self.find(&path)?;
        self.slot(at, path.hash).as_deref_mut()
    }

    /// The value of `filter`, made by `value` if there is none.
    pub fn get_or_insert_with(&mut self, filter: &str, value: impl FnOnce() -> T) -> &mut T {
        let path = Path::new(filter);
        let at = path.levels().fold(ROOT, |at, level| self.child_or_insert(at, level));
        if self.slot(at, path.hash).is_none() {
            self.len += 1;
        }
        self.slot(at, path.hash).get_or_insert_with(|| Box::new(value()))
    }

    pub fn remove(&mut self, filter: &str) -> Option<T> {
        let path = Path::new(filter);
        let mut at = self.find(&path)?;
        let value = self.slot(at, path.hash).take()?;
        self.len -= 1;
        for level in path.levels().rev() {
            if !self.node(at).is_unused() {
                break;
            }
            at = self.remove_child(at, level);
        }
        Some(*value)
    }

    /// Calls `visit` with the value of each filter that matches `topic`, in no particular order. Allocates nothing.
    pub fn for_each_match<'a>(&'a self, topic: &str, mut visit: impl FnMut(&'a T)) {
        let mut walk = Walk { trie: self, topic, at: ROOT, next: 0 };
        loop {
            walk.visit_here(&mut visit);
            if !walk.descend() && !walk.turn_back() {
                return;
            }
        }
    }

    fn node(&self, at: NodeIndex) -> &Node<T> {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: NodeIndex) -> &mut Node<T> {
        &mut self.nodes[at as usize]
    }

    fn slot(&mut self, at: NodeIndex, hash: bool) -> &mut Option<Box<T>> {
        let node = self.node_mut(at);
        if hash { &mut node.hash_value } else { &mut node.value }
    }

    fn find(&self, path: &Path<'_>) -> Option<NodeIndex> {
        path.levels().try_fold(ROOT, |at, level| self.node(at).child(level))
    }

    fn child_or_insert(&mut self, at: NodeIndex, level: &str) -> NodeIndex {
        if let Some(child) = self.node(at).child(level) {
            return child;
        }
        let child = match self.free.pop() {
            Some(free) => {
                *self.node_mut(free) = Node::new(at);
                free
            }
            None => {
                self.nodes.push(Node::new(at));
                // Overflowing this would take 200 GB of nodes.
                (self.nodes.len() - 1) as NodeIndex
            }
        };
        if level == "+" {
            self.node_mut(at).plus = NonZero::new(child);
        } else {
            self.node_mut(at).children.insert(level, child);
        }
        child
    }

    /// Takes the unused node `at`, which its parent knows as `level`, out; returns the parent.
    fn remove_child(&mut self, at: NodeIndex, level: &str) -> NodeIndex {
        let parent = self.node(at).parent;
        if level == "+" {
            self.node_mut(parent).plus = None;
        } else {
            self.node_mut(parent).children.remove(level);
        }
        self.free.push(at);
        parent
    }
}

/// A depth-first search that keeps no stack: each node knows its parent, and the topic is read backwards on the way
/// up. At each node the literal child is tried first, then `+`.
struct Walk<'a, 'b, T> {
    trie: &'a Trie<T>,
    topic: &'b str,
    at: NodeIndex,
    /// Where the level below `at` begins in `topic`; `topic.len() + 1` when there is none.
    next: usize,
}

impl<'a, T> Walk<'a, '_, T> {
    fn visit_here(&self, visit: &mut impl FnMut(&'a T)) {
        let node = self.trie.node(self.at);
        if let Some(value) = node.hash_value.as_ref().filter(|_| self.wildcards_match()) {
            visit(value);
        }
        if let Some(value) = node.value.as_ref().filter(|_| self.next > self.topic.len()) {
            visit(value);
        }
    }

    /// [MQTT-4.7.2-1]
    fn wildcards_match(&self) -> bool {
        self.at != ROOT || !self.topic.starts_with('$')
    }

    /// Goes to the first child that matches the next level, if there is one.
    fn descend(&mut self) -> bool {
        let Some(rest) = self.topic.get(self.next..) else { return false };
        let level = rest.find('/').map_or(rest, |end| &rest[..end]);
        let node = self.trie.node(self.at);
        let plus = node.plus().filter(|_| self.wildcards_match());
        match node.children.get(level).or(plus) {
            Some(child) => {
                self.at = child;
                self.next += level.len() + 1;
                true
            }
            None => false,
        }
    }

    /// Goes up until a `+` beside the way is left, and into it.
    fn turn_back(&mut self) -> bool {
        while self.at != ROOT {
            let child = self.at;
            let behind_child = self.next;
            self.at = self.trie.node(child).parent;
            self.next = self.topic[..behind_child - 1].rfind('/').map_or(0, |slash| slash + 1);
            let plus = self.trie.node(self.at).plus().filter(|&plus| plus != child && self.wildcards_match());
            if let Some(plus) = plus {
                self.at = plus;
                self.next = behind_child;
                return true;
            }
        }
        false
    }
}
