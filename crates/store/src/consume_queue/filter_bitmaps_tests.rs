//! Tests of filter bitmap lookup and eviction.

use super::*;

/// A filter that never runs here.
#[derive(Debug)]
struct NamedFilter(String);

impl PropertiesFilter for NamedFilter {
    fn matches(&self, _properties: &[u8]) -> bool {
        false
    }

    fn name(&self) -> Option<&str> {
        Some(&self.0)
    }
}

fn register(bitmaps: &mut FilterBitmaps, name: &str, now: Instant) {
    let filter: Arc<dyn PropertiesFilter> = Arc::new(NamedFilter(name.to_owned()));
    bitmaps.register(&filter, now);
}

fn with_filters(names: &[&str]) -> FilterBitmaps {
    let mut bitmaps = FilterBitmaps::default();
    names.iter().for_each(|name| register(&mut bitmaps, name, Instant::now()));
    bitmaps
}

#[test]
fn only_evaluated_messages_have_results() {
    let mut bitmaps = with_filters(&["a = 1", "a = 2"]);
    bitmaps.record("a = 1", 0, 70, 10, 0b10_0000_0001);
    assert_eq!(bitmaps.lookup("a = 1", 0, 70, 10), Some(0b10_0000_0001));
    assert_eq!(bitmaps.lookup("a = 1", 0, 79, 1), Some(1));
    assert_eq!(bitmaps.lookup("a = 1", 0, 69, 2), None);
    assert_eq!(bitmaps.lookup("a = 1", 0, 79, 2), None);
    assert_eq!(bitmaps.lookup("a = 2", 0, 70, 10), None);
    bitmaps.record("a = 1", 0, 64, 64, u64::MAX);
    assert_eq!(bitmaps.lookup("a = 1", 0, 64, 64), Some(u64::MAX));
    assert_eq!(bitmaps.lookup("a = 1", 0, 70 + PAGE_MESSAGES, 10), None);
}

#[test]
fn a_queue_with_other_messages_is_evaluated_again() {
    let mut bitmaps = with_filters(&["a"]);
    let before = bitmaps.generation();
    bitmaps.record("a", before, 0, 1, 1);
    bitmaps.clear();
    bitmaps.record("a", before, 0, 1, 1);
    assert_eq!(
        bitmaps.lookup("a", bitmaps.generation(), 0, 1),
        None,
        "what was read before is about other messages"
    );
    bitmaps.record("a", bitmaps.generation(), 0, 1, 0);
    assert_eq!(bitmaps.lookup("a", before, 0, 1), None);
}

#[test]
fn memory_is_limited_and_nearby_pages_are_retained() {
    let mut bitmaps = with_filters(&["a"]);
    let pages = PAGES_MAX as u64;
    for page in 0..2 * pages {
        bitmaps.record("a", 0, page * PAGE_MESSAGES, 1, 1);
    }
    assert_eq!(bitmaps.lookup("a", 0, (pages - 1) * PAGE_MESSAGES, 1), None);
    assert_eq!(bitmaps.lookup("a", 0, pages * PAGE_MESSAGES, 1), Some(1));
    bitmaps.record("a", 0, 0, 1, 1);
    assert_eq!(bitmaps.lookup("a", 0, 0, 1), Some(1), "a consumer went back to the beginning");
    assert_eq!(bitmaps.lookup("a", 0, (2 * pages - 1) * PAGE_MESSAGES, 1), None);
    for name in ["b", "c", "d", "e"] {
        register(&mut bitmaps, name, Instant::now());
    }
    assert_eq!(bitmaps.lookup("a", 0, 0, 1), None);
    assert_eq!(bitmaps.bitmaps.len(), FILTERS_MAX);
}

#[test]
fn the_least_recently_used_filter_is_evicted() {
    let start = Instant::now();
    let mut bitmaps = FilterBitmaps::default();
    for (second, name) in ["a", "b", "c", "d", "a", "e"].into_iter().enumerate() {
        register(&mut bitmaps, name, start + Duration::from_secs(second as u64));
    }
    let mut names: Vec<_> = bitmaps.bitmaps.iter().filter_map(|bitmap| bitmap.filter.name()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "c", "d", "e"]);
}

#[test]
fn a_filter_runs_on_new_messages_until_an_hour_after_its_last_reader() {
    let start = Instant::now();
    let minutes = |minutes: u64| start + Duration::from_secs(minutes * 60);
    let mut bitmaps = FilterBitmaps::default();
    let long = "x".repeat(EAGER_NAME_BYTES_MAX + 1);
    for name in ["a", "b", &long] {
        register(&mut bitmaps, name, start);
    }
    let unevaluated = |bitmaps: &FilterBitmaps, offset| {
        let filters = bitmaps.unevaluated(offset);
        filters.iter().map(|filter| filter.name().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(unevaluated(&bitmaps, 64), ["a", "b"], "a long condition does not run on arrival");
    bitmaps.record("a", 0, 70, 1, 0);
    assert_eq!(unevaluated(&bitmaps, 64), ["b"], "the reader of the other keeps up");
    register(&mut bitmaps, "a", minutes(30));
    bitmaps.drop_unused(minutes(59));
    assert_eq!(unevaluated(&bitmaps, 0), ["a", "b"]);
    bitmaps.drop_unused(minutes(61));
    assert_eq!(unevaluated(&bitmaps, 0), ["a"]);
    assert!(!bitmaps.is_empty());
    bitmaps.drop_unused(minutes(91));
    assert!(bitmaps.is_empty());
}
