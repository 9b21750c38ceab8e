//! The list of consumer groups, with their last polled state.

use admin::console_users::Role;
use admin::doctor::Finding;
use admin::groups::connection_at;
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::sorting::{Key, sort};
use crate::pages::topics::contains;
use crate::pages::{Rows, part_of};
use crate::watch::{GroupView, Point, is_system_group};

/// One line of the list.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    name: String,
    is_enabled: bool,
    /// `None` before the first poll.
    seen: Option<GroupView>,
    /// A few points of its lag over time.
    points: Vec<Point>,
    /// The worst of the doctor's findings about it.
    finding: Option<Finding>,
}

pub(super) async fn show(
    console: &Console,
    role: Role,
    values: &QueryString,
) -> Result<Rows<Row>, ConsoleError> {
    let list = console.directory.groups(&console.session).await?;
    let with_system = values.text("kind") == Some("all");
    let is_asked =
        |name: &str| (with_system || !is_system_group(name)) && contains(name, values.text("text"));
    let found = list.all.iter().filter(|group| is_asked(&group.name));
    let mut found: Vec<(&str, bool)> =
        found.map(|group| (&*group.name, group.config().consume_enable)).collect();
    sort(&mut found, values, |(name, _), column| {
        let view = console.watched.groups.view(name).unwrap_or_default();
        match column {
            "name" => Key::text(name),
            "rate" => Key::rate(view.rate),
            "members" => Key::number(view.members.unwrap_or(0)),
            _ => Key::number(view.lag),
        }
    });
    let part = part_of(found, values)?;
    let mut late = list.late.clone();
    let checkup = console.watched.checkup.read().clone();
    let row = |(name, is_enabled): (&str, bool)| {
        let (seen, points) = console.watched.groups.sketch(name).unzip();
        seen.iter().for_each(|seen| late.extend(&seen.late));
        let finding = checkup.as_ref().and_then(|checkup| checkup.worst_of_group(name, role));
        Row { name: name.to_owned(), is_enabled, seen, points: points.unwrap_or_default(), finding }
    };
    let rows: Vec<Row> = part.rows.into_iter().map(row).collect();
    if let Some(row) = rows.iter().find(|row| row.seen.as_ref().is_some_and(|seen| seen.members.is_none())) {
        // No broker has told the poll about this group. Asking again finds a missing permission.
        for (broker, address) in &*console.directory.masters(&console.session).await? {
            let asked = Some(connection_at(&console.session, address, &row.name));
            let _ = console.answers.members.ask(broker, &row.name, asked, &mut late).await;
        }
    }
    Ok(Rows { total: part.total, rows, late })
}
