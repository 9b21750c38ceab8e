//! What operators see of the group.

pub(super) mod diagnosis;
pub(super) mod group_history;
pub(super) mod group_monitor;
pub(super) mod group_view;
