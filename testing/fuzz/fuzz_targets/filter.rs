//! Fuzzes SQL92 filters. The input is an expression, a property separator, and the value of `a`.
#![no_main]

use filter::Expression;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (expression, value) = text.rsplit_once('\u{2}').unwrap_or((text, "1"));
    if let Ok(expression) = Expression::parse(expression) {
        let _ = expression.matches([("a", value), ("b", "2"), ("TAGS", "TagA")]);
    }
});
