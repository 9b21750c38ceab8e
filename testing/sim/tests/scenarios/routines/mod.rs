//! What users do every day, without mistakes. No change to the broker may make these slower or noisier.

mod application;
mod deployment;
mod developer;
mod operator;
