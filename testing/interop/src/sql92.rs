//! Random SQL92 filters, evaluated by RocketMQ's own library and by ours: both must give the same result for every
//! message.
//!
//! The cases follow from a seed. One Java process (`testing/interop/java/filter`) evaluates all of them and writes a letter for
//! each; a difference is printed with its expression and its message.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::File;
use std::time::Instant;

use anyhow::{Context, ensure};
use fastrand::Rng;

use crate::report::{self, CheckResult};
use crate::test_env::TestEnv;
use crate::{RunContext, prepare};

/// Messages that each expression is tried on.
const MESSAGES: u32 = 4;

/// How many differences are printed; the first few explain the rest.
const SHOWN_MAX: usize = 20;

const NAMES: [&str; 5] = ["a", "b", "c", "$x_1", "TAGS"];

/// Property values: numbers of every kind and at every limit, and texts that only look like numbers.
#[rustfmt::skip]
const VALUES: [&str; 42] = [
    "", "0", "1", "-1", "+1", "2", "5", "007", "10", "2147483647", "2147483648", "-2147483648", "-2147483649",
    "9223372036854775807", "9223372036854775808", "-9223372036854775808", "1.0", "1.5", "-0.0", ".5", "5.", "1e3", "1e999",
    "1f", " 1", "1 ", "1L", "NaN", "-NaN", "Infinity", "-Infinity", "inf", "true", "TRUE", "false", "abc", "ab", "b'c",
    "é", "\u{663}", "\u{ff15}", "1_0",
];

/// Numeric literals, some of them invalid.
#[rustfmt::skip]
const NUMBERS: [&str; 24] = [
    "0", "1", "2", "5", "10", "1L", "5l", "-1", "-5", "- 2147483648", "2147483647", "2147483648", "9223372036854775807",
    "1.0", "1.5", ".5", "5.", "1e3", "1E+2", "4.9e-324", "007", "0.0", "1e999", "9223372036854775808",
];

#[rustfmt::skip]
const TEXTS: [&str; 14] = [
    "''", "'1'", "'abc'", "'b'", "'b''c'", "'true'", "'é'", "'a'", "'1.5'", "TRUE", "false", "true", "NULL", "'it''s",
];

/// Tokens that mutations insert.
#[rustfmt::skip]
const WORDS: [&str; 36] = [
    "AND", "or", "NOT", "not", "BETWEEN", "IN", "IS", "NULL", "CONTAINS", "startswith", "ENDSWITH", "TRUE", "=", "<>", "<",
    "<=", ">", ">=", "(", ")", ",", "+", "-", "--", "-- x\n", "/* * */", "/*", "'", "''", "#", "\\", "\t", "\u{c}", "é", ".", "!=",
];

/// Runs the row with `cases` evaluations.
pub(crate) fn run_row(
    run: &RunContext,
    row: &str,
    env: &TestEnv<'_>,
    cases: u32,
) -> anyhow::Result<CheckResult> {
    let started = Instant::now();
    let seed = run.seed;
    let cases = generate(cases, seed);
    let rocketmq = evaluate_in_java(run, env, &cases)?;
    let mut counts = BTreeMap::new();
    let mut violations = Vec::new();
    for (case, rocketmq) in cases.iter().zip(rocketmq.lines()) {
        ensure!(
            rocketmq.len() == case.messages.len(),
            "{} messages, results {rocketmq:?}",
            case.messages.len()
        );
        let expression = filter::Expression::parse(&case.text);
        for (message, rocketmq) in case.messages.iter().zip(rocketmq.chars()) {
            let trireme = match &expression {
                Ok(expression) => match expression.evaluate(message.iter().copied()) {
                    Ok(Some(true)) => 'T',
                    Ok(Some(false)) => 'F',
                    Ok(None) => 'N',
                    Err(_) => 'E',
                },
                Err(_) => 'S',
            };
            *counts.entry(rocketmq).or_insert(0_u32) += 1;
            // With `--lie`, falsify one result, which the comparison must notice.
            let rocketmq = if run.lie.is_some() && violations.is_empty() { '?' } else { rocketmq };
            if trireme != rocketmq && violations.len() < SHOWN_MAX {
                violations.push(format!(
                    "{:?} on {message:?}: RocketMQ returns {rocketmq}, Trireme returns {trireme}",
                    case.text
                ));
            }
        }
    }
    let details = format!("seed {seed}, RocketMQ's results: {counts:?}");
    let check = CheckResult {
        name: "filter".to_owned(),
        violations,
        details,
        millis: started.elapsed().as_millis() as u64,
    };
    report::print_check(row, &check);
    Ok(check)
}

/// An expression and the messages it is tried on.
struct Case {
    text: String,
    messages: Vec<Vec<(&'static str, &'static str)>>,
}

fn evaluate_in_java(run: &RunContext, env: &TestEnv<'_>, cases: &[Case]) -> anyhow::Result<String> {
    let mut lines = String::new();
    for case in cases {
        encode(&case.text, &mut lines);
        for message in &case.messages {
            lines.push('\t');
            for (name, value) in message {
                encode(name, &mut lines);
                lines.push('=');
                encode(value, &mut lines);
                lines.push('&');
            }
        }
        lines.push('\n');
    }
    let input_file = env.path().join("filters.txt");
    std::fs::write(&input_file, lines)?;
    let output = prepare::java(env.path(), env.path(), "512m")
        .arg("-cp")
        .arg(prepare::class_path(&run.root, "server-5.5.1"))
        .arg(run.root.join("testing/interop/java/filter/Decide.java"))
        .stdin(File::open(&input_file)?)
        .output()
        .context("starting java")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "java ended with {}: {errors}", output.status);
    let responses = String::from_utf8(output.stdout)?;
    ensure!(
        responses.lines().count() == cases.len(),
        "{} cases, but a different number of results: {errors}",
        cases.len()
    );
    Ok(responses)
}

fn encode(text: &str, out: &mut String) {
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() {
            out.push(char::from(byte));
        } else {
            // Writing to a string does not fail.
            let _ = write!(out, "%{byte:02X}");
        }
    }
}

fn generate(cases: u32, seed: u64) -> Vec<Case> {
    let mut rng = Rng::with_seed(seed);
    let message = |rng: &mut Rng| {
        let known = NAMES.into_iter().filter(|_| rng.u8(..4) > 0).collect::<Vec<_>>();
        known.into_iter().map(|name| (name, pick(rng, &VALUES))).collect()
    };
    (0..cases.div_ceil(MESSAGES))
        .map(|_| {
            let mut text = String::new();
            condition(&mut rng, 3, &mut text);
            for _ in 0..[0, 0, 0, 0, 0, 1, 1, 3][rng.usize(..8)] {
                mutate(&mut rng, &mut text);
            }
            Case { text, messages: (0..MESSAGES).map(|_| message(&mut rng)).collect() }
        })
        .collect()
}

fn pick<const N: usize>(rng: &mut Rng, from: &[&'static str; N]) -> &'static str {
    from[rng.usize(..N)]
}

/// Writes a random condition that is usually valid.
fn condition(rng: &mut Rng, depth: u32, out: &mut String) {
    let join = |rng: &mut Rng, operator: &str, out: &mut String| {
        condition(rng, depth - 1, out);
        out.push_str(operator);
        condition(rng, depth - 1, out);
    };
    match rng.u8(..if depth > 0 { 20 } else { 12 }) {
        0 | 1 => {
            operand(rng, depth, out);
            out.push_str(pick(rng, &[" = ", "<>"]));
            operand(rng, depth, out);
        }
        2..=4 => {
            number(rng, depth, out);
            out.push_str(pick(rng, &[" > ", ">=", "<", " <= "]));
            number(rng, depth, out);
        }
        5 => {
            operand(rng, depth, out);
            out.push_str(pick(rng, &[" IS NULL", " is not null", " IS NULL IS NULL"]));
        }
        6 | 7 => {
            number(rng, depth, out);
            out.push_str(pick(rng, &[" BETWEEN ", " not between "]));
            out.push_str(pick(rng, &["1", "-1", "a", "1.5", "0", "2147483648"]));
            out.push_str(" AND ");
            out.push_str(pick(rng, &["1", "5", "b", "1.5", "10", "-5", "9223372036854775807"]));
        }
        8 => {
            out.push_str(pick(rng, &NAMES));
            out.push_str(pick(
                rng,
                &[" IN ('1', 'abc')", " not in('b''c')", " IN ('1','2','5','10','true','é')"],
            ));
        }
        9 | 10 => {
            operand(rng, depth, out);
            out.push_str(pick(rng, &[" ", " NOT "]));
            out.push_str(pick(rng, &["CONTAINS", "StartsWith", "ENDSWITH"]));
            out.push_str(pick(rng, &[" 'b'", "''", "'a'", " 'abc'", "'''c'", "'é'"]));
        }
        11 => operand(rng, depth, out),
        12..=14 => join(rng, " AND ", out),
        15..=17 => join(rng, " OR ", out),
        18 => {
            out.push_str("NOT ");
            condition(rng, depth - 1, out);
        }
        _ => {
            out.push('(');
            condition(rng, depth - 1, out);
            out.push(')');
        }
    }
}

fn operand(rng: &mut Rng, depth: u32, out: &mut String) {
    match rng.u8(..20) {
        0..=11 => out.push_str(pick(rng, &NAMES)),
        12..=14 => out.push_str(pick(rng, &NUMBERS)),
        15..=17 => out.push_str(pick(rng, &TEXTS)),
        18 => {
            out.push_str(pick(rng, &["-", "+", "- -"]));
            operand(rng, depth, out);
        }
        _ if depth > 0 => {
            out.push('(');
            condition(rng, depth - 1, out);
            out.push(')');
        }
        _ => out.push_str("TRUE"),
    }
}

/// Writes an operand that is usually numeric.
fn number(rng: &mut Rng, depth: u32, out: &mut String) {
    match rng.u8(..20) {
        0..=12 => out.push_str(pick(rng, &NAMES)),
        13..=18 => out.push_str(pick(rng, &NUMBERS)),
        _ => operand(rng, depth, out),
    }
}

/// Inserts a token, deletes a character, or truncates the text.
fn mutate(rng: &mut Rng, text: &mut String) {
    let positions: Vec<usize> = text.char_indices().map(|(at, _)| at).collect();
    let Some(at) = positions.get(rng.usize(..=positions.len())).copied() else {
        text.push_str(pick(rng, &WORDS));
        return;
    };
    match rng.u8(..4) {
        0 => drop(text.remove(at)),
        1 => text.truncate(at),
        2 => text.insert_str(at, pick(rng, &WORDS)),
        _ => text.insert_str(at, &format!(" {} ", pick(rng, &WORDS))),
    }
}
