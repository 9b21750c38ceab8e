//! What operators see of the group.

pub(super) mod diagnosis;
pub(super) mod group_history;
pub(super) mod group_record;
pub(super) mod group_view;
