//! Caches encoded route responses, so that a client's poll costs only a lookup.
//!
//! Invariant: a cached response was encoded from the route table's current `generation` (its change counter). When the
//! cache exceeds its size limit, it is cleared.

use std::collections::HashMap;

use protocol::Bytes;
use protocol::json::Dialect;

use crate::route_table::advertised::RouteAudience;

/// The size of the cache. A route with three brokers takes about 600 bytes.
pub const BYTES_MAX: usize = 64 * 1024 * 1024;

/// What distinguishes the responses for one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteVariant {
    /// Standard JSON, or fastjson's form.
    pub dialect: Dialect,
    /// Whether a Raft group is also listed under a second broker name, at which producers retry.
    pub has_second_name: bool,
    /// Whether an ordered topic's `orderTopicConf` keeps the queues of broker names that are down.
    pub keeps_down_queues: bool,
    /// Whether RocketMQ's proxy must be able to load the order configuration.
    pub may_be_proxy: bool,
    /// Which addresses the route lists.
    pub audience: RouteAudience,
}

/// Responses by topic, for one generation of the table.
#[derive(Debug, Default)]
pub struct RouteCache {
    generation: u64,
    responses: HashMap<String, Vec<(RouteVariant, Bytes)>>,
    bytes: usize,
}

impl RouteCache {
    /// The cached response, unless the table has changed since.
    pub fn get(&self, generation: u64, topic: &str, variant: RouteVariant) -> Option<Bytes> {
        if generation != self.generation {
            return None;
        }
        let (_, response) = self.responses.get(topic)?.iter().find(|(known, _)| *known == variant)?;
        Some(response.clone())
    }

    /// Caches a response that was encoded from `generation`.
    pub fn put(&mut self, generation: u64, topic: &str, variant: RouteVariant, response: Bytes) {
        if generation < self.generation {
            return;
        }
        if generation > self.generation || self.bytes + response.len() > BYTES_MAX {
            self.responses.clear();
            self.bytes = 0;
            self.generation = generation;
        }
        self.bytes += response.len() + topic.len();
        let responses = self.responses.entry(topic.to_owned()).or_default();
        responses.retain(|(known, _)| *known != variant);
        responses.push((variant, response));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSIDE: RouteAudience = RouteAudience { is_external: false, wants_leader: false };
    const STANDARD: RouteVariant = RouteVariant {
        dialect: Dialect::Standard,
        has_second_name: false,
        keeps_down_queues: false,
        may_be_proxy: false,
        audience: INSIDE,
    };
    const FAST_JSON: RouteVariant = RouteVariant { dialect: Dialect::FastJson, ..STANDARD };

    #[test]
    fn a_cached_response_is_valid_only_for_its_generation() {
        let mut cache = RouteCache::default();
        cache.put(1, "T", STANDARD, Bytes::from_static(b"one"));
        assert_eq!(cache.get(1, "T", STANDARD).unwrap(), "one");
        assert_eq!(cache.get(1, "T", FAST_JSON), None);
        assert_eq!(cache.get(1, "T", RouteVariant { has_second_name: true, ..STANDARD }), None);
        assert_eq!(cache.get(2, "T", STANDARD), None);
        cache.put(2, "U", STANDARD, Bytes::from_static(b"two"));
        cache.put(1, "T", STANDARD, Bytes::from_static(b"late"));
        assert_eq!(cache.get(2, "T", STANDARD), None);
        assert_eq!(cache.get(1, "T", STANDARD), None);
        assert_eq!(cache.get(2, "U", STANDARD).unwrap(), "two");
    }

    #[test]
    fn it_keeps_a_limited_number_of_bytes() {
        let mut cache = RouteCache::default();
        let response = Bytes::from(vec![0; BYTES_MAX / 4]);
        for topic in ["a", "b", "c", "d", "e"] {
            cache.put(1, topic, FAST_JSON, response.clone());
            assert!(cache.bytes <= BYTES_MAX && cache.get(1, topic, FAST_JSON).is_some());
        }
        assert_eq!(cache.get(1, "a", FAST_JSON), None);
    }
}
