//! Renders results as a self-contained HTML page, without scripts or external resources.

use std::fmt::Write as _;

use super::chart::{Chart, Line, Scale, escaped};
use super::table::{NamedRun, differing_settings, rows};
use super::text::headline;
use super::{Latency, LatencySummary, SecondStats};

const STYLE: &str = "
:root { color-scheme: light dark; --text: #1f2328; --faint: #59636e; --grid: #d8dee4; --back: #fff;
  --c0: #0969da; --c1: #bc4c00; --c2: #1a7f37; --c3: #8250df; --c4: #bf3989; --c5: #7d6600 }
@media (prefers-color-scheme: dark) { :root { --text: #e6edf3; --faint: #9198a1; --grid: #30363d; --back: #0d1117;
  --c0: #58a6ff; --c1: #f0883e; --c2: #3fb950; --c3: #bc8cff; --c4: #f778ba; --c5: #d4b72f } }
body { font: 15px/1.45 system-ui, sans-serif; color: var(--text); background: var(--back); margin: 0 auto; max-width: 62em; padding: 1em }
h1 { font-size: 1.3em } .faint, figcaption + svg text { color: var(--faint) }
.charts { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(100%, 340px), 1fr)); gap: 1em }
figure { margin: 0 } figcaption { font-weight: 600 }
svg { display: block; width: 100%; height: auto } svg text { font-size: 11px; fill: var(--faint) }
.grid { stroke: var(--grid) } .line { fill: none; stroke: currentColor; stroke-width: 1.6; stroke-linejoin: round }
.c0 { color: var(--c0) } .c1 { color: var(--c1) } .c2 { color: var(--c2) } .c3 { color: var(--c3) } .c4 { color: var(--c4) } .c5 { color: var(--c5) }
.legend { margin: 0; font-size: 13px; color: var(--faint) } .legend span + span::before { content: '\\2014\\00a0' }
.legend span + span { margin-left: 1em; white-space: nowrap }
.wide { overflow-x: auto } table { border-collapse: collapse; font-variant-numeric: tabular-nums }
th, td { text-align: right; padding: .2em .7em; border-bottom: 1px solid var(--grid); white-space: nowrap }
th:first-child { text-align: left; font-weight: 400 } small { color: var(--faint) } .warning { border-left: 3px solid var(--c1); padding-left: .6em }
";

/// The page for one run or several.
pub(crate) fn page(runs: &[NamedRun]) -> String {
    let mut html = String::from(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>mqbench</title>\n",
    );
    let _ = writeln!(html, "<style>{STYLE}</style></head>\n<body><h1>mqbench</h1>");
    for (name, results) in runs {
        let machine = &results.machine;
        let _ = writeln!(html, "<p><b>{}</b>: {}<br>", escaped(name), escaped(&headline(results)));
        let _ = writeln!(
            html,
            "<span class=\"faint\">{}, {} cores, {:.0} GiB, {}; mqbench {}</span></p>",
            escaped(&machine.cpu),
            machine.cores,
            machine.memory_bytes as f64 / f64::from(1 << 30),
            escaped(&machine.kernel),
            escaped(&results.version),
        );
        for warning in results.warnings() {
            let _ = writeln!(html, "<p class=\"warning\">{}</p>", escaped(&warning));
        }
    }
    html.push_str("<div class=\"charts\">\n");
    charts(runs).iter().for_each(|chart| html.push_str(&chart.html()));
    html.push_str("</div>\n");
    table(runs, &mut html);
    html.push_str("</body></html>\n");
    html
}

fn table(runs: &[NamedRun], html: &mut String) {
    html.push_str("<h1>Results</h1><div class=\"wide\"><table>\n<tr><th></th>");
    for (name, _) in runs {
        let _ = write!(html, "<th>{}</th>", escaped(name));
    }
    html.push_str("</tr>\n");
    for (name, values) in differing_settings(runs) {
        let _ = write!(html, "<tr><th>{}</th>", escaped(&name));
        for value in values {
            let _ = write!(html, "<td>{}</td>", escaped(&value));
        }
        html.push_str("</tr>\n");
    }
    for row in rows(runs) {
        let _ = write!(html, "<tr><th>{}</th>", row.name);
        for run in 0..runs.len() {
            let (value, ratio) = row.cell(run);
            let _ = write!(html, "<td>{value} <small>{ratio}</small></td>");
        }
        html.push_str("</tr>\n");
    }
    html.push_str("</table></div>\n");
}

/// A single run gets a line per metric; several runs get one line each.
fn charts(runs: &[NamedRun]) -> Vec<Chart> {
    type Metric<'a> = &'a dyn Fn(&SecondStats) -> f64;
    let over_time = |title, unit, scale, metrics: &[(&str, Metric<'_>)]| {
        let metrics = if runs.len() == 1 { metrics } else { &metrics[..1] };
        let line = |(run, results): &NamedRun, (name, metric): &(&str, Metric<'_>)| Line {
            name: if runs.len() == 1 { (*name).to_owned() } else { format!("{run}, {name}") },
            points: results.series.iter().map(|second| (second.at, metric(second))).collect(),
        };
        let line = &line;
        let lines = runs.iter().flat_map(|run| metrics.iter().map(move |metric| line(run, metric))).collect();
        Chart { title, x: ("seconds", Scale::Linear), y: (unit, scale), lines }
    };
    let is_received = runs.iter().any(|(_, results)| results.end_to_end.is_some());
    let latency = |title, select: fn(&SecondStats) -> &LatencySummary| {
        let metrics: [(&str, Metric<'_>); 3] = [
            ("p99", &|second| select(second).p99_us as f64 / 1e3),
            ("p50", &|second| select(second).p50_us as f64 / 1e3),
            ("max", &|second| select(second).max_us as f64 / 1e3),
        ];
        over_time(title, "ms", Scale::Log, &metrics)
    };
    let rates: [(&str, Metric<'_>); 2] = [
        ("acknowledged", &|second| second.acknowledged_per_second),
        ("received", &|second| second.received_per_second),
    ];
    let rates = if is_received { &rates[..] } else { &rates[..1] };
    let mut charts = vec![
        over_time("Rate", "messages per second", Scale::Linear, rates),
        latency("Send latency", |second| &second.send),
    ];
    if is_received {
        charts.push(latency("End-to-end latency", |second| &second.end_to_end));
    }
    charts.push(quantile_chart(runs));
    charts
}

fn quantile_chart(runs: &[NamedRun]) -> Chart {
    let mut lines = Vec::new();
    for (run, results) in runs {
        for (name, latency) in [("send", Some(&results.send)), ("end to end", results.end_to_end.as_ref())] {
            let Some(latency) = latency else { continue };
            let name = if runs.len() == 1 { name.to_owned() } else { format!("{run}, {name}") };
            lines.push(Line { name, points: quantile_points(latency) });
        }
    }
    Chart {
        title: "Latency by percentile",
        x: ("percentile of messages", Scale::Quantile),
        y: ("ms", Scale::Log),
        lines,
    }
}

/// The latency at quantiles that approach 1 geometrically, up to the slowest message.
fn quantile_points(latency: &Latency) -> Vec<(f64, f64)> {
    const STEPS: u32 = 8;
    let count = latency.0.len().max(1) as f64;
    let halvings = (0..).map(|step| 1.0 - 0.5_f64.powf(f64::from(step) / f64::from(STEPS)));
    let in_range = halvings.take_while(|quantile| (1.0 - quantile) * count >= 1.0);
    in_range.map(|quantile| (quantile, latency.0.value_at_quantile(quantile) as f64 / 1e3)).collect()
}
