//! The rows in which a group loses its majority just as a client makes a request whose error it would misread.

use crate::rows::{GO, Plan, Row};
use crate::server::Flavour;

/// The rows of `--with failures`.
pub(crate) fn rows() -> Vec<Row> {
    let row = |client, scenarios| {
        Row::new(
            format!("failures: client {client}"),
            client,
            Plan::Group { flavour: Flavour::Ours, scenarios },
        )
    };
    vec![
        row("4.9.8", &["failed-requests"][..]),
        row("5.5.0", &["failed-requests"]),
        row(GO, &["go-failed-back", "go-failed-members"]),
    ]
}
