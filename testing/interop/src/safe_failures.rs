//! Rows in which a group loses its quorum during a request whose error the client could misinterpret.

use crate::matrix::{GO, MatrixRow, RowPlan};
use crate::server::Flavour;

/// The rows of `--with failures`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    let row = |client, scenarios| {
        MatrixRow::new(
            format!("failures: client {client}"),
            client,
            RowPlan::Group { flavour: Flavour::Trireme, scenarios },
        )
    };
    vec![
        row("4.9.8", &["failed-requests"][..]),
        row("5.5.1", &["failed-requests"]),
        row(GO, &["go-failed-back", "go-failed-members"]),
    ]
}
