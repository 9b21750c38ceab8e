//! The cost of parsing a filter, and of matching a message.
#![allow(missing_docs)]

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use filter::Expression;

const PROPERTIES: [(&str, &str); 7] = [
    ("MIN_OFFSET", "0"),
    ("KEYS", "order-4711"),
    ("UNIQ_KEY", "7F0000010A4C18B4AAC25E1A7B2C0001"),
    ("price", "15"),
    ("color", "blue"),
    ("WAIT", "true"),
    ("TAGS", "TagA"),
];

fn filters(c: &mut Criterion) {
    let small = "price > 10";
    let usual =
        "TAGS IS NOT NULL AND TAGS IN ('TagA', 'TagB') AND (price BETWEEN 10 AND 20 OR color = 'red')";
    let list: Vec<String> = (0..1_000).map(|nth| format!("'order-{nth}'")).collect();
    let large = format!("KEYS IN ({})", list.join(","));
    for (name, text) in [("small", small), ("usual", usual), ("list of 1000", &large)] {
        c.bench_function(&format!("parse, {name}"), |b| {
            b.iter(|| Expression::parse(black_box(text)).unwrap())
        });
        let expression = Expression::parse(text).unwrap();
        c.bench_function(&format!("match, {name}"), |b| {
            b.iter(|| expression.matches(black_box(PROPERTIES)).unwrap());
        });
    }
}

criterion_group!(benches, filters);
criterion_main!(benches);
