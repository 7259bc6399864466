//! A map of copy-on-write pages: cloning it copies one pointer. The first write while a clone exists copies the table of pages.

use std::sync::Arc;

use crate::flat_map::{reserve_one, shrink_if_sparse};

/// Enough that the first write to a page after a snapshot copies few records, even at millions of keys.
pub const PAGE_COUNT: usize = 32_768;

/// Keys are spread over pages by a fixed hash, so that its order is the same on every node and in every run.
#[derive(Debug, Clone)]
pub struct PageMap<V> {
    pages: Arc<[Arc<Page<V>>]>,
    len: usize,
}

/// Sorted by rank: ranks lie side by side, where keys would have to be fetched one by one.
#[derive(Debug)]
struct Page<V>(Vec<RankedEntry<V>>);

#[derive(Debug)]
struct RankedEntry<V> {
    /// Spread evenly from 0 to the highest, so that it tells about where its item lies.
    rank: u64,
    entry: Arc<PageEntry<V>>,
}

/// As it is kept here, for who wants to share it. As long as somebody has it, changing it here copies it.
#[derive(Debug, Clone)]
pub struct PageEntry<V> {
    pub key: Arc<str>,
    pub value: V,
}

impl<V> Clone for Page<V> {
    fn clone(&self) -> Self {
        Page(self.0.iter().map(|item| RankedEntry { rank: item.rank, entry: item.entry.clone() }).collect())
    }
}

impl<V> Page<V> {
    fn entries(&self) -> impl Iterator<Item = &Arc<PageEntry<V>>> {
        self.0.iter().map(|item| &item.entry)
    }

    /// The first that has at least this rank.
    fn lower_bound(&self, rank: u64) -> usize {
        let mut index = ((u128::from(rank) * self.0.len() as u128) >> 64) as usize;
        while index > 0 && self.0[index - 1].rank >= rank {
            index -= 1;
        }
        while self.0.get(index).is_some_and(|item| item.rank < rank) {
            index += 1;
        }
        index
    }

    /// Most likely the one that is looked for.
    fn nearest(&self, rank: u64) -> Option<&Arc<PageEntry<V>>> {
        self.0.get(self.lower_bound(rank)).map(|item| &item.entry)
    }

    /// Where it is, or would be.
    fn find(&self, rank: u64, key: &str) -> Result<usize, usize> {
        let mut index = self.lower_bound(rank);
        while let Some(item) = self.0.get(index).filter(|item| item.rank == rank) {
            if *item.entry.key == *key {
                return Ok(index);
            }
            index += 1;
        }
        Err(index)
    }
}

impl<V> Default for PageMap<V> {
    fn default() -> Self {
        // All of them share one empty page until they are written to.
        let empty = Arc::new(Page(Vec::new()));
        PageMap { pages: std::iter::repeat_n(empty, PAGE_COUNT).collect(), len: 0 }
    }
}

impl<V: Clone> PageMap<V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn entry(&self, key: &str) -> Option<&Arc<PageEntry<V>>> {
        let (page, rank) = page_and_rank(key);
        let page = &self.pages[page];
        page.find(rank, key).ok().map(|index| &page.0[index].entry)
    }

    /// Has the processor fetch what there is of these keys, all of them at once: among millions, each would wait for memory in its
    /// turn otherwise.
    pub fn prefetch<'key>(&self, keys: impl Iterator<Item = &'key str>) {
        let places: Vec<_> = keys.map(page_and_rank).map(|(page, rank)| (&self.pages[page], rank)).collect();
        // Each step needs what the one before has fetched; within a step nothing waits for anything.
        let items: usize = places.iter().map(|(page, _)| page.0.len()).sum();
        let entries: Vec<_> = places.iter().filter_map(|(page, rank)| page.nearest(*rank)).collect();
        let first_byte = |entry: &&Arc<PageEntry<V>>| entry.key.as_bytes().first().copied().map_or(0, usize::from);
        let first_bytes: usize = entries.iter().map(first_byte).sum();
        std::hint::black_box(items + first_bytes);
    }

    pub fn get(&self, key: &str) -> Option<&V> {
        self.entry(key).map(|entry| &entry.value)
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut V> {
        self.entry_mut(key).map(|entry| &mut entry.value)
    }

    /// Copies the page if a snapshot still shares it.
    pub fn entry_mut(&mut self, key: &str) -> Option<&mut PageEntry<V>> {
        self.entry_mut_if(key, |_| true)
    }

    /// Copies nothing for an entry that is not to be changed.
    pub fn entry_mut_if(&mut self, key: &str, should_modify: impl FnOnce(&V) -> bool) -> Option<&mut PageEntry<V>> {
        let (page, rank) = page_and_rank(key);
        let shared = &self.pages[page];
        let index = shared.find(rank, key).ok().filter(|index| should_modify(&shared.0[*index].entry.value))?;
        Some(Arc::make_mut(&mut Self::page_mut(&mut self.pages, page).0[index].entry))
    }

    fn page_mut(pages: &mut Arc<[Arc<Page<V>>]>, number: usize) -> &mut Page<V> {
        Arc::make_mut(&mut Arc::make_mut(pages)[number])
    }

    pub fn insert(&mut self, key: &str, value: V) {
        let (page, rank) = page_and_rank(key);
        let page = Self::page_mut(&mut self.pages, page);
        match page.find(rank, key) {
            Ok(index) => {
                let entry = &mut page.0[index].entry;
                *entry = Arc::new(PageEntry { key: entry.key.clone(), value });
            }
            Err(index) => {
                reserve_one(&mut page.0);
                page.0.insert(index, RankedEntry { rank, entry: Arc::new(PageEntry { key: key.into(), value }) });
                self.len += 1;
            }
        }
    }

    pub fn remove(&mut self, key: &str) -> Option<Arc<PageEntry<V>>> {
        let (page, rank) = page_and_rank(key);
        let index = self.pages[page].find(rank, key).ok()?;
        self.len -= 1;
        let page = Self::page_mut(&mut self.pages, page);
        let item = page.0.remove(index);
        shrink_if_sparse(&mut page.0);
        Some(item.entry)
    }

    /// One page, in key order; empty beyond the last.
    pub fn page(&self, number: usize) -> impl Iterator<Item = &Arc<PageEntry<V>>> {
        // Most pages are empty, and housekeeping looks at thousands of them a second.
        let Some(page) = self.pages.get(number).filter(|page| !page.0.is_empty()) else {
            return Vec::new().into_iter();
        };
        let mut entries: Vec<_> = page.entries().collect();
        entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        entries.into_iter()
    }

    /// Everything, in an order that is the same on every node.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<PageEntry<V>>> {
        self.pages.iter().flat_map(|page| page.entries())
    }

    /// Everything page by page, or what comes after `key` in that order, whether or not `key` is still there.
    pub fn iter_after(&self, key: Option<&str>) -> impl Iterator<Item = &Arc<PageEntry<V>>> {
        let first = key.map_or(0, |key| page_and_rank(key).0);
        let rest = self.page(first).filter(move |entry| key.is_none_or(|key| *entry.key > *key));
        rest.chain((first + 1..PAGE_COUNT).flat_map(|next| self.page(next)))
    }
}

/// Any fixed hash does: this one needs no table and no seed.
pub(crate) fn fnv1a(key: &str) -> u64 {
    key.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

/// A key's page, and its rank there. Both are folded from all of the hash, whose lower bits are the better spread.
fn page_and_rank(key: &str) -> (usize, u64) {
    let hash = fnv1a(key);
    let page = (hash ^ (hash >> 32) ^ (hash >> 17)) % PAGE_COUNT as u64;
    (page as usize, (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_is_unaffected_by_later_writes() {
        let mut map = PageMap::default();
        map.insert("a", 1);
        map.insert("b", 2);
        let snapshot = map.clone();
        *map.get_mut("a").unwrap() = 10;
        map.remove("b");
        map.insert("c", 3);
        assert_eq!((snapshot.get("a"), snapshot.get("b"), snapshot.get("c")), (Some(&1), Some(&2), None));
        assert_eq!((map.get("a"), map.get("b"), map.get("c")), (Some(&10), None, Some(&3)));
        assert_eq!((snapshot.len(), map.len()), (2, 2));
    }

    #[test]
    fn iter_after_visits_every_key_once() {
        let mut map = PageMap::default();
        for number in 0..1000_u32 {
            map.insert(&format!("client-{number}"), number);
        }
        let mut seen = Vec::new();
        let mut position: Option<String> = None;
        loop {
            let next: Vec<_> = map.iter_after(position.as_deref()).take(7).map(|entry| entry.value).collect();
            let Some(last) = next.last() else { break };
            position = Some(format!("client-{last}"));
            seen.extend(next);
        }
        assert!(seen.iter().copied().eq(map.iter_after(None).map(|entry| entry.value)));
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..1000));
    }

    #[test]
    fn keys_are_spread_over_pages() {
        let mut map = PageMap::default();
        for number in 0..100_000 {
            map.insert(&format!("device/{number:08}"), ());
        }
        let fullest = (0..PAGE_COUNT).map(|number| map.page(number).count()).max().unwrap();
        assert!(fullest < 20, "3 on average, but one page holds {fullest}");
    }
}
