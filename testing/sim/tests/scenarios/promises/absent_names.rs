//! `docs/reference/resources.md`, "A broker name that is down"

use std::time::Duration;

use protocol::RequestCode;

use crate::stage::*;

everywhere!(
    a_name_that_stays_down_after_a_power_cut_is_absent_until_it_is_forgotten,
    a_retired_name_is_not_absent_after_a_power_cut,
);

/// `Orders` is on two broker names, and `Local` on the first only.
async fn two_names(cell: Cell) -> Site {
    let mut site = cell.start().await;
    site.create_topic("Local", 1).await;
    site.add_name(SECOND).await;
    site.create_topic(ORDERS, 2).await;
    pass(2).await;
    site
}

async fn a_name_that_stays_down_after_a_power_cut_is_absent_until_it_is_forgotten(cell: Cell) {
    let mut site = two_names(cell).await;
    site.cut_power_everywhere().await;
    site.skip(Duration::from_hours(7 * 24));
    assert_eq!(site.absent_names(ORDERS).await, [SECOND.name()]);
    assert!(site.absent_names("Local").await.is_empty());
    site.ask_name_server(RequestCode::ForgetBroker, SECOND).await;
    assert!(site.absent_names(ORDERS).await.is_empty());
}

async fn a_retired_name_is_not_absent_after_a_power_cut(cell: Cell) {
    let mut site = two_names(cell).await;
    site.ask_name_server(RequestCode::WipeWritePermOfBroker, SECOND).await;
    site.stop_name(SECOND).await;
    pass(2).await;
    site.cut_power_everywhere().await;
    assert!(site.absent_names(ORDERS).await.is_empty());
}
