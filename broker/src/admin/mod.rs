//! The requests of tools and operators: topics, consumer groups, offsets, the configuration, and the Raft group.

mod broker;
mod config;
mod consumer_groups;
mod consumer_lag;
mod consumer_offsets;
mod delayed_messages;
mod deletion;
mod diagnostics;
mod lite;
pub(crate) mod lite_lag;
mod lite_search;
mod message_states;
mod offset_reset;
mod pending_scan;
mod raft;
mod runtime_info;
mod shared_config;
mod statistics;
mod store_times;
pub(crate) mod subscriber;
mod topics;
mod usage;

use std::sync::Arc;

use protocol::RequestCode;

pub(crate) use self::diagnostics::{sample_machine, sample_queues};
pub(crate) use self::raft::{LAST_RESTORE, check_ready, has_lost_leader};
pub(crate) use self::shared_config::follow as follow_shared_config;
use crate::metadata::initial_offset::StartOffsetSeeder;
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerSpec, Runner, header_fields};

pub(crate) fn handlers(parts: &Arc<BrokerParts>, offset_seeder: &Arc<StartOffsetSeeder>) -> Vec<HandlerSpec> {
    let by_subject = [
        topics::handlers(parts, offset_seeder),
        consumer_groups::handlers(parts),
        deletion::handlers(parts),
        consumer_offsets::handlers(parts),
        offset_reset::handlers(parts),
        consumer_lag::handlers(parts),
        diagnostics::handlers(parts),
        lite::handlers(parts),
        delayed_messages::handlers(parts),
        message_states::handlers(parts),
        raft::handlers(parts),
    ];
    let admin_handlers = by_subject.into_iter().flatten().chain(broker_handlers(parts));
    admin_handlers.map(with_default_audit).chain([raft::announcement_handler(parts)]).collect()
}

/// Every admin change is audited, by default with its header fields.
fn with_default_audit(spec: HandlerSpec) -> HandlerSpec {
    if spec.access == Access::Change && spec.audit.is_none() { spec.audited(header_fields) } else { spec }
}

/// The handlers for the broker itself. Most concern only this process, so followers serve them too.
fn broker_handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        HandlerSpec::new(Code::GetBrokerRuntimeInfo, Read, Runner::worker(parts, broker::runtime_info))
            .served_by_followers(),
        HandlerSpec::new(Code::GetBrokerHaStatus, Read, Runner::inline(parts, broker::ha_status))
            .served_by_followers(),
        HandlerSpec::new(
            Code::CleanExpiredConsumeQueue,
            Change,
            Runner::task(parts, broker::clean_expired_queues),
        ),
        HandlerSpec::new(Code::DeleteExpiredCommitLog, Change, Runner::task(parts, broker::delete_expired))
            .served_by_followers(),
        HandlerSpec::new(Code::RecordBackup, Change, Runner::worker(parts, broker::record_backup))
            .served_by_followers(),
        HandlerSpec::new(Code::GetBrokerConfig, Read, Runner::inline(parts, config::get))
            .served_by_followers(),
        HandlerSpec::new(Code::UpdateBrokerConfig, Change, Runner::task(parts, config::update))
            .served_by_followers()
            .audited(config::describe),
        HandlerSpec::new(Code::GetTopicStatsInfo, Read, Runner::worker(parts, statistics::topic_stats)),
        HandlerSpec::new(Code::ViewBrokerStatsData, Read, Runner::inline(parts, statistics::broker_stats))
            .served_by_followers(),
    ]
}
