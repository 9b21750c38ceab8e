//! A real broker inside a unit test: on free ports, in a temporary directory, and gone when the test process ends.
//!
//! It runs the program `mqlocal`, from the variable `TRIREME_MQLOCAL` or from `PATH`. docs/testing.md is the manual.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! let broker = trireme_testkit::start(trireme_testkit::Options::single().topic("Orders").group("billing"))?;
//! println!("connect the client to {}", broker.namesrv_addr());
//! broker.advance_clock(Duration::from_secs(30 * 60))?;
//! # Ok::<(), trireme_testkit::Error>(())
//! ```

mod broker;
mod error;
mod options;
#[doc(hidden)]
pub mod wire;

pub use broker::{Broker, start};
pub use error::Error;
pub use options::{Group, MessageType, Options, Topic};
