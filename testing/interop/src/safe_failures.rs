//! The rows in which a group loses its majority just as a client makes a request whose error it would misread.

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
        row("5.5.0", &["failed-requests"]),
        row(GO, &["go-failed-back", "go-failed-members"]),
    ]
}
