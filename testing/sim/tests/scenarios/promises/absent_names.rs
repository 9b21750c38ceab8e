//! `docs/reference/resources.md`, "A broker name that is down"

use std::time::Duration;

use protocol::RequestCode;

use crate::fixture::*;

everywhere!(
    a_name_that_stays_down_after_a_power_cut_is_absent_until_it_is_forgotten in raft_pull,
    a_retired_name_is_not_absent_after_a_power_cut in master_pop,
);

/// `Orders` is on two broker names, and `Local` on the first only.
async fn two_names(cell: MatrixCell) -> TestCluster {
    let mut cluster = cell.start().await;
    cluster.create_topic("Local", 1).await;
    cluster.add_broker_name(BROKER_B).await;
    cluster.create_topic(ORDERS, 2).await;
    sleep_secs(2).await;
    cluster
}

async fn a_name_that_stays_down_after_a_power_cut_is_absent_until_it_is_forgotten(cell: MatrixCell) {
    let mut cluster = two_names(cell).await;
    cluster.cut_power_everywhere().await;
    cluster.skip_time(Duration::from_hours(7 * 24));
    assert_eq!(cluster.absent_names(ORDERS).await, [BROKER_B.name()]);
    assert!(cluster.absent_names("Local").await.is_empty());
    cluster.call_name_server(RequestCode::ForgetBroker, BROKER_B).await;
    assert!(cluster.absent_names(ORDERS).await.is_empty());
}

async fn a_retired_name_is_not_absent_after_a_power_cut(cell: MatrixCell) {
    let mut cluster = two_names(cell).await;
    cluster.call_name_server(RequestCode::WipeWritePermOfBroker, BROKER_B).await;
    cluster.stop_broker_name(BROKER_B).await;
    sleep_secs(2).await;
    cluster.cut_power_everywhere().await;
    assert!(cluster.absent_names(ORDERS).await.is_empty());
}
