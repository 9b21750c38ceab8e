//! `mqlocal`, and the tests that need all programs at once.

mod browser;
mod console;
mod mqlocal;
mod reference;
