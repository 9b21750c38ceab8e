//! Subscription filters: which messages each consumer, and each consumer group as a whole, selects from a topic.

pub(crate) mod filter_recorder;
pub(crate) mod known_filters;
pub(crate) mod mixed_read;
pub(crate) mod pulled_offsets;
pub(crate) mod subscription;
pub(crate) mod subscription_filter;
pub(crate) mod topic_filters;
