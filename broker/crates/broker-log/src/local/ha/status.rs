//! GET_BROKER_HA_STATUS: the connected slaves, or the master that this broker follows, and their progress.

use std::time::Instant;

use protocol::body::{HAClientRuntimeInfo, HAConnectionRuntimeInfo, HARuntimeInfo};
use runtime::Runtime;
use store::MessageStore;

use super::role::HaRole;

pub(in crate::local) fn runtime_info(
    role: &HaRole,
    store: &MessageStore,
    runtime: &Runtime,
) -> HARuntimeInfo {
    let end = store.commit_log_max();
    let info = HARuntimeInfo { master_commit_log_max_offset: signed(end), ..HARuntimeInfo::default() };
    match role {
        HaRole::Master(master) => HARuntimeInfo {
            master: true,
            in_sync_slave_nums: i32::try_from(master.slaves.in_sync_count(end, master.slave_lag_max))
                .unwrap_or(i32::MAX),
            ha_connection_info: master
                .slaves
                .progress()
                .into_iter()
                .map(|slave| HAConnectionRuntimeInfo {
                    addr: slave.address.to_string(),
                    diff: signed(end.saturating_sub(slave.acknowledged)),
                    in_sync: slave.is_in_sync(end, master.slave_lag_max),
                    slave_ack_offset: signed(slave.acknowledged),
                    transfer_from_where: signed(slave.transfer_from),
                    transferred_byte_in_second: signed(slave.bytes_per_second),
                })
                .collect(),
            ..info
        },
        HaRole::Slave(slave) => {
            let status = &slave.status;
            HARuntimeInfo {
                master: false,
                ha_client_runtime_info: HAClientRuntimeInfo {
                    activated: Some(status.is_connected()),
                    last_read_timestamp: at_ms(status.last_read(), runtime),
                    last_write_timestamp: at_ms(status.last_write(), runtime),
                    master_addr: Some(status.master()),
                    master_flush_offset: 0,
                    max_offset: signed(end),
                    transferred_byte_in_second: signed(status.bytes_per_second()),
                },
                ..info
            }
        }
    }
}

/// An instant in Unix milliseconds; 0 for never.
fn at_ms(instant: Option<Instant>, runtime: &Runtime) -> i64 {
    let ago = |at: Instant| runtime.now().saturating_duration_since(at).as_millis();
    instant.map_or(0, |at| runtime.unix_ms() - i64::try_from(ago(at)).unwrap_or(0))
}

fn signed(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}
