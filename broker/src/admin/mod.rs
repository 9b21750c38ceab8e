//! The requests of tools and operators: topics, consumer groups, offsets, the configuration, and the Raft group.

mod broker;
mod config;
mod consumer_groups;
mod consumer_lag;
mod consumer_offsets;
mod deletion;
mod diagnostics;
mod lite;
pub(crate) mod lite_lag;
mod lite_search;
mod message_delays;
mod message_states;
mod offset_reset;
mod raft;
mod runtime_info;
mod shared_config;
mod statistics;
mod store_times;
pub(crate) mod subscriber;
mod topics;
mod usage;
mod waiting_scan;

use std::sync::Arc;

use protocol::RequestCode;

pub(crate) use self::diagnostics::{sample_machine, sample_queues};
pub(crate) use self::raft::{RESTORED, check_ready, has_lost_leader};
pub(crate) use self::shared_config::follow as follow_shared_config;
use crate::beginning::StartOffsets;
use crate::parts::BrokerParts;
use crate::request::{Access, Row, Run, header_fields};

/// The requests of administration.
pub(crate) fn rows(parts: &Arc<BrokerParts>, start_offsets: &Arc<StartOffsets>) -> Vec<Row> {
    let of_subjects = [
        topics::rows(parts, start_offsets),
        consumer_groups::rows(parts),
        deletion::rows(parts),
        consumer_offsets::rows(parts),
        offset_reset::rows(parts),
        consumer_lag::rows(parts),
        diagnostics::rows(parts),
        lite::rows(parts),
        message_delays::rows(parts),
        message_states::rows(parts),
        raft::rows(parts),
    ];
    let of_administrators = of_subjects.into_iter().flatten().chain(of_broker(parts));
    of_administrators.map(audited).chain([raft::announcement(parts)]).collect()
}

/// Every change by an administrator is logged. For most the header contains everything.
fn audited(row: Row) -> Row {
    if row.access == Access::Change && row.audit.is_none() { row.audited(header_fields) } else { row }
}

/// Most of these are about this process, so every broker answers for itself.
fn of_broker(parts: &Arc<BrokerParts>) -> Vec<Row> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        Row::new(Code::GetBrokerRuntimeInfo, Read, Run::worker(parts, broker::runtime_info))
            .served_by_followers(),
        Row::new(Code::GetBrokerHaStatus, Read, Run::here(parts, broker::ha_status)).served_by_followers(),
        Row::new(Code::CleanExpiredConsumeQueue, Change, Run::waits(parts, broker::clean_expired_queues)),
        Row::new(Code::DeleteExpiredCommitLog, Change, Run::waits(parts, broker::delete_expired))
            .served_by_followers(),
        Row::new(Code::RecordBackup, Change, Run::worker(parts, broker::record_backup)).served_by_followers(),
        Row::new(Code::GetBrokerConfig, Read, Run::here(parts, config::get)).served_by_followers(),
        Row::new(Code::UpdateBrokerConfig, Change, Run::waits(parts, config::update))
            .served_by_followers()
            .audited(config::describe),
        Row::new(Code::GetTopicStatsInfo, Read, Run::worker(parts, statistics::topic_stats)),
        Row::new(Code::ViewBrokerStatsData, Read, Run::here(parts, statistics::broker_stats))
            .served_by_followers(),
    ]
}
