//! Tests of matching, and that parsing takes linear time.

use proptest::prelude::*;

use super::*;
use crate::{DEPTH_MAX, TEXT_BYTES_MAX};

/// The result for one message, as a word: TRUE, FALSE, NULL, error, syntax.
fn evaluate(text: &str, properties: &[(&str, &str)]) -> &'static str {
    let Ok(expression) = Expression::parse(text) else { return "syntax" };
    let last =
        |name: &str| properties.iter().rev().find(|(known, _)| *known == name).map(|(_, value)| *value);
    let values: Vec<_> = expression.names().into_iter().map(last).collect();
    let result = expression.evaluate(properties.iter().copied());
    assert_eq!(
        expression.matches_values(&values).ok(),
        result.ok().map(|result| result == Some(true)),
        "{text}"
    );
    match result {
        Ok(Some(true)) => "TRUE",
        Ok(Some(false)) => "FALSE",
        Ok(None) => "NULL",
        Err(_) => "error",
    }
}

fn check(properties: &[(&str, &str)], table: &[(&str, &str)]) {
    for (text, result) in table {
        assert_eq!(evaluate(text, properties), *result, "{text}");
    }
}

#[test]
fn every_comparison_is_known() {
    let properties = [("color", "blue"), ("price", "15"), ("owner", "it's")];
    check(
        &properties,
        &[
            ("color = 'blue' AND price BETWEEN 10 AND 20", "TRUE"),
            ("color <> 'blue' OR price > 15", "FALSE"),
            ("price >= 15 and price <= 15 And NOT (price < 15)", "TRUE"),
            ("price NOT BETWEEN 10 AND 20", "FALSE"),
            ("color IN ('red', 'blue')", "TRUE"),
            ("color NOT IN ('red', 'blue')", "FALSE"),
            ("color CONTAINS 'lu' AND color STARTSWITH 'bl' AND color ENDSWITH 'ue'", "TRUE"),
            ("color NOT CONTAINS 'lu' OR color NOT STARTSWITH 'bl' OR color NOT ENDSWITH 'ue'", "FALSE"),
            ("color IS NOT NULL AND size IS NULL", "TRUE"),
            ("owner = 'it''s'", "TRUE"),
            ("price = -15 OR price = +15", "TRUE"),
            ("price = 15.0", "TRUE"),
            ("COLOR = 'blue'", "NULL"),
        ],
    );
}

#[test]
fn a_missing_property_is_null_and_only_true_matches() {
    check(
        &[("a", "1")],
        &[
            ("x = 1", "NULL"),
            ("1 = x", "FALSE"),
            ("x <> 1", "NULL"),
            ("NOT (x = 1)", "NULL"),
            ("x = 1 OR a = 1", "TRUE"),
            ("x = 1 OR a = 2", "NULL"),
            ("x = 1 AND a = 2", "FALSE"),
            ("x = y", "TRUE"),
            ("x IN ('1')", "NULL"),
            ("x NOT CONTAINS '1'", "FALSE"),
            ("x BETWEEN 1 AND 2", "NULL"),
        ],
    );
    assert_eq!(Expression::parse("x = 1").unwrap().matches([]), Ok(false));
}

#[test]
fn a_property_is_parsed_as_the_number_type_of_the_other_operand() {
    check(
        &[("half", "1.5"), ("big", "3000000000"), ("word", "one"), ("flag", "True")],
        &[
            ("half > 1", "error"),
            ("half > 1.0", "TRUE"),
            ("big > 5", "error"),
            ("big > 3000000001", "FALSE"),
            ("big > half", "TRUE"),
            ("word > half", "error"),
            ("word = 1", "error"),
            ("word = 1 OR TRUE", "error"),
            ("TRUE OR word = 1", "TRUE"),
            ("flag = TRUE", "TRUE"),
            ("flag", "FALSE"),
            ("NOT flag", "TRUE"),
            ("TRUE = flag", "error"),
            ("-half = 1", "NULL"),
        ],
    );
}

#[test]
fn the_quirks_of_rocketmqs_grammar_are_preserved() {
    check(
        &[("a", "1"), ("b", "2")],
        &[
            ("a = 1 b = 3", "TRUE"),
            ("a = 1)", "TRUE"),
            ("a = 1 # ", "syntax"),
            ("a = 1 b #", "TRUE"),
            ("a IS NULL > 5", "FALSE"),
            ("(a IS NULL > 5)", "syntax"),
            ("NOT a = 1", "FALSE"),
            ("a CONTAINS '' OR a NOT CONTAINS ''", "FALSE"),
            ("a = 1 -- without an end", "TRUE"),
            ("a = -- with an end\n1", "TRUE"),
            ("a = b = FALSE", "TRUE"),
        ],
    );
}

#[test]
fn what_rocketmq_refuses_is_refused() {
    for text in [
        "",
        "a =",
        "a",
        "a = NULL",
        "a > 'x'",
        "a > TRUE",
        "a BETWEEN 2 AND 1",
        "a BETWEEN 'a' AND 'b'",
        "a IN (1)",
        "a IN ()",
        "'a' IN ('a')",
        "1",
        "'text'",
        "-a",
        "a = 1 AND 2",
        "a NOT 1",
        "a IS 1",
        "a = 9223372036854775808",
        "a = 0.0",
        "a = 1e999",
        "a = 'open",
        "a == 1",
        "a != 1",
        "TRUE = 1",
        "a LIKE 'x'",
        "a + 1 = 2",
    ] {
        let expected = if matches!(text, "a" | "a LIKE 'x'" | "a + 1 = 2") { "FALSE" } else { "syntax" };
        assert_eq!(evaluate(text, &[("a", "1")]), expected, "{text}");
    }
}

#[test]
fn of_a_repeated_property_the_last_value_counts() {
    assert_eq!(evaluate("a = 2", &[("a", "1"), ("b", "x"), ("a", "2")]), "TRUE");
}

#[test]
fn an_error_has_its_position() {
    let error = Expression::parse("a = 1 AND b BETWEEN 3").unwrap_err();
    assert_eq!(error, SyntaxError::Expected { at: 21, expected: "AND" });
    assert_eq!(error.to_string(), "expected AND at byte 21");
}

#[test]
fn a_hostile_text_costs_no_more_than_its_length() {
    let long = |part: &str| part.repeat(TEXT_BYTES_MAX / part.len());
    let texts = [
        long("("),
        long("NOT "),
        long("- "),
        long("--"),
        long("+"),
        long("'"),
        long("/*"),
        long("''' "),
        format!("a{}", long(" IS NULL").split_at(TEXT_BYTES_MAX - 8).0),
        format!("a{}", " = a".repeat(16_000)),
        format!("TRUE{}", " AND TRUE".repeat(7_000)),
        format!("a IN ('{}')", "','".repeat(21_000)),
        (0..9_000).map(|nth| format!("p{nth} OR ")).collect::<String>() + "TRUE",
        format!("{}a = 1{}", "(".repeat(DEPTH_MAX - 1), ")".repeat(DEPTH_MAX - 1)),
        format!(
            "{}a{}",
            "-(".repeat(DEPTH_MAX / 2 - 1),
            " = 1 AND a <> 2 OR a = 3)".repeat(DEPTH_MAX / 2 - 1)
        ),
    ];
    // A small stack, because the broker's threads have no large one.
    let evaluate_all = move || {
        for text in &texts {
            let _ = evaluate(text, &[("a", "1")]);
        }
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(evaluate_all).unwrap().join().unwrap();
    let too_long = " ".repeat(TEXT_BYTES_MAX + 1);
    assert_eq!(Expression::parse(&too_long).unwrap_err(), SyntaxError::TooLong { bytes: too_long.len() });
}

proptest! {
    #[test]
    fn no_text_and_no_value_makes_it_panic(
        text in "(a|b|1|2.5|'x'|''|NULL|TRUE|=|<>|<|>=|\\(|\\)|,|-|\\+|AND|OR|NOT|IN|IS|BETWEEN|CONTAINS|/\\*|\n|é| ){0,24}",
        value in ".{0,8}",
    ) {
        evaluate(&text, &[("a", &value)]);
    }

    #[test]
    fn a_comparison_of_integers_is_that_of_mathematics(value: i32, limit: i32) {
        let value_text = value.to_string();
        let result = |text: String| evaluate(&text, &[("a", &value_text)]) == "TRUE";
        prop_assert_eq!(result(format!("a > {limit}")), value > limit);
        prop_assert_eq!(result(format!("{limit} >= a")), limit >= value);
        prop_assert_eq!(result(format!("a = {limit}")), value == limit);
        prop_assert_eq!(result(format!("a NOT BETWEEN {limit} AND {limit}")), value != limit);
    }
}
