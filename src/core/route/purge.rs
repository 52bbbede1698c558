//! The responses that a purge removes from the cache.
//!
//! A purge has only hashes of URLs and tags. So its size is fixed, and it shows no secret of a query to peers that only
//! pass it on. If two texts have the same hash, too much is removed, which is safe. All peers compute these hashes.

use std::collections::{BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{host_of, path};

/// Appends the name of a page to `out`: its host and its target, in the form that all their spellings have in common.
pub fn write_page_name(authority: &[u8], target: &[u8], out: &mut Vec<u8>) {
    let (path, query) = target.split_at(path::without_query(target).len());
    out.extend(host_of(authority).iter().map(u8::to_ascii_lowercase));
    out.extend_from_slice(&path::normalize(path));
    out.extend_from_slice(&path::decode(query));
}

/// Returns the hash by which purges know the name of a page, a site or a tag.
pub fn purge_hash(text: &[u8]) -> u64 {
    xxh3_64(text)
}

/// One part of a purge.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PurgeSelector {
    /// All responses.
    All,
    /// The responses of the site whose first host has this hash.
    Site(u64),
    /// The responses for the page whose name has this hash.
    Page(u64),
    /// The responses for the pages whose names begin with a text of this length and hash.
    Prefix(usize, u64),
    /// The responses with a tag that has this hash.
    Tag(u64),
}

/// The facts about a response by which purges select it.
#[derive(Clone, Copy, Debug)]
pub struct PurgeSubject<'a> {
    /// The result of [`write_page_name`].
    pub page: &'a [u8],
    /// The hash of the first host of its site.
    pub site: Option<u64>,
    /// The hashes of its tags.
    pub tags: &'a [u64],
}

/// Several selectors, in a form in which the time for a comparison hardly depends on their number.
#[derive(Debug, Default)]
pub struct Purge {
    selectors: HashSet<PurgeSelector>,
    prefix_lengths: BTreeSet<usize>,
    has_tags: bool,
}

impl Purge {
    /// Creates the purge that removes what any of the selectors selects.
    pub fn new(selectors: &[PurgeSelector]) -> Self {
        let mut purge = Self::default();
        for &selector in selectors {
            if let PurgeSelector::Prefix(length, _) = selector {
                purge.prefix_lengths.insert(length);
            }
            purge.has_tags |= matches!(selector, PurgeSelector::Tag(_));
            purge.selectors.insert(selector);
        }
        purge
    }

    /// Returns true if the tags of a response can decide whether it is removed.
    pub fn has_tags(&self) -> bool {
        self.has_tags
    }

    /// Returns the hashes of the pages, if the purge names only single pages.
    pub fn only_pages(&self) -> Option<Vec<u64>> {
        let page = |selector: &PurgeSelector| match selector {
            PurgeSelector::Page(hash) => Some(*hash),
            _ => None,
        };
        self.selectors.iter().map(page).collect()
    }

    /// Returns true if the purge removes this response.
    pub fn selects(&self, PurgeSubject { page, site, tags }: PurgeSubject<'_>) -> bool {
        let has = |selector: PurgeSelector| self.selectors.contains(&selector);
        let has_prefix = |&length: &usize| has(PurgeSelector::Prefix(length, purge_hash(&page[..length])));

        has(PurgeSelector::All)
            || has(PurgeSelector::Page(purge_hash(page)))
            || site.is_some_and(|site| has(PurgeSelector::Site(site)))
            || tags.iter().any(|&tag| has(PurgeSelector::Tag(tag)))
            || self.prefix_lengths.range(..=page.len()).any(has_prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_name(authority: &str, target: &str) -> Vec<u8> {
        let mut name = Vec::new();
        write_page_name(authority.as_bytes(), target.as_bytes(), &mut name);
        name
    }

    #[test]
    fn all_spellings_of_a_page_have_one_name() {
        for (authority, target) in [
            ("shop.test", "/caf%C3%A9/1?q=%41"),
            ("SHOP.test.:8443", "/x/../caf%c3%a9//1?q=A"),
            ("shop.test:443", "/café/1?q=A"),
        ] {
            assert_eq!(page_name(authority, target), "shop.test/café/1?q=A".as_bytes());
        }
    }

    #[test]
    fn each_selector_removes_only_its_own_responses() {
        let hash = |text: &str| purge_hash(text.as_bytes());
        let prefix = |text: &str| PurgeSelector::Prefix(text.len(), hash(text));
        let subject = PurgeSubject {
            page: b"www.shop.test/products/7?a",
            site: Some(hash("shop.test")),
            tags: &[hash("list"), hash("product-7")],
        };

        for (selector, is_selected) in [
            (PurgeSelector::All, true),
            (PurgeSelector::Site(hash("shop.test")), true),
            (PurgeSelector::Site(hash("blog.test")), false),
            (PurgeSelector::Page(hash("www.shop.test/products/7?a")), true),
            (PurgeSelector::Page(hash("www.shop.test/products/7")), false),
            (prefix("www.shop.test/products/"), true),
            (prefix("www.shop.test/products/7?a"), true),
            (prefix("www.shop.test/products/7?ab"), false),
            (prefix("shop.test/"), false),
            (PurgeSelector::Tag(hash("product-7")), true),
            (PurgeSelector::Tag(hash("product")), false),
        ] {
            assert_eq!(Purge::new(&[selector]).selects(subject), is_selected, "{selector:?}");
        }
    }

    /// Peers of different versions have to agree on it.
    #[test]
    fn the_hash_never_changes() {
        assert_eq!(purge_hash(b""), 0x2d06_8005_38d3_94c2);
    }
}
